"""The harness of `loadtest/run`. Each module uses only those above it.

    errors        why a measurement ends early
    figures       medians, ranges and tables; figures as data
    system        what Linux tells about processes and files
    web           HTTP requests
    programs      where Tako, the load examples and the peers are
    workspace     a temporary folder, ports, and the processes that end with it
    cluster       Tako's nodes, proxies and clusters
    peers         the servers that Tako is compared with, and MinIO
    load          the load generators: `tako bench`, the example `compare`, and wrk
    soak          the ledger, faults, samples and verdict of the measurement `soak`
    measurements  one module for each measurement
    options       a measurement's command line
    publish       the tables and charts of docs/reference/benchmarks.md
    smoke         every measurement once, at a tiny size
    command       the entry

`delay`, `dqlite`, `events` and `network` each serve one measurement, and `samples` has SQL for several.
"""
