"""The parts of the measurement `soak`. Each module uses only those above it.

    servers  a cluster over MinIO whose processes can be frozen and restarted, and the faults
    ledger   clients that know what each answer must be
    threads  the threads of a process, and which of them are spare
    record   the file of samples: what a sample holds, and how it is taken
    verdict  whether the samples show a flat second half
    plots    the samples as a picture
"""
