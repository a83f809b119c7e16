about: Nine nodes join three by themselves, and leave again
keys: 10000
value_size: 1KiB
connections: 64
phases:
  - {name: three nodes, duration: 30s, rate: 1000/s, read_share: 0.5}
  - {name: up to twelve, duration: 30s, rate: 1000/s, read_share: 0.5}
  - {name: back to three, duration: 30s, rate: 1000/s, read_share: 0.5}
events:
  - {at: 30s, name: nine nodes join, run: '"$RUN_SCENARIO" --join 9'}
  - {at: 60s, name: they leave, run: '"$RUN_SCENARIO" --leave'}
