about: Nine nodes join three by themselves, and leave again
keys: 10000
value_size: 1KiB
connections: 64
phases:
  - {name: three nodes, duration: 30s, rate: 1000/s, read_share: 0.5}
  - {name: up to twelve, duration: 30s, rate: 1000/s, read_share: 0.5}
  - {name: back to three, duration: 30s, rate: 1000/s, read_share: 0.5}
# The lock lets the second move wait for the first one on a slow machine.
events:
  - {at: 30s, name: nine nodes join, run: 'flock "$VAR/move" "$RUN_SCENARIO" --join 9'}
  - {at: 60s, name: they leave, run: 'flock "$VAR/move" "$RUN_SCENARIO" --leave'}
