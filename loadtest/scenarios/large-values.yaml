about: 6.5 MB of writes a second, which nodes also copy to their disks
keys: 10000
value_size: 32KiB
connections: 64
phases:
  - {name: steady, duration: 90s, rate: 400/s, read_share: 0.5}
