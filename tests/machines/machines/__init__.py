"""Tako on emulated machines. Each module uses only those above it, and the harness of `loadtest/`.

image     a disk with Debian, and its kernel
network   namespaces with no way out, and the switch of the guests
guest     one machine: power, and commands in it
cluster   MinIO and three guests, set up as the manual says
history   clients, and Porcupine's verdict on their answers
install   the run `install`
power     the runs `power` and `control`
arm       the run `arm`
command   the entry
"""
