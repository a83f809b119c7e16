about: A second bucket of three new nodes is attached, takes half of the keys, and is detached
keys: 10000
value_size: 1KiB
connections: 64
phases:
  - {name: three nodes, duration: 20s, rate: 1000/s, read_share: 0.5}
  - {name: from three to six, duration: 20s, rate: 1000/s, read_share: 0.5}
  - {name: back to three, duration: 20s, rate: 1000/s, read_share: 0.5}
# The lock lets the second move wait for the first one on a slow machine.
events:
  - at: 5s
    name: the new nodes start
    run: 'for n in n4 n5 n6; do "$RUN_SCENARIO" --launch "$n"; done'
  - at: 20s
    name: attach the bucket, until the migration ends
    run: |
      flock "$VAR/move" "$TAKO" ctl attach --coordinator "$COORDINATOR" --new-bucket b2 \
        $(for n in n4 n5 n6; do "$RUN_SCENARIO" --address "$n"; done)
  - at: 40s
    name: detach the bucket, until the migration ends
    run: 'flock "$VAR/move" "$TAKO" ctl detach --coordinator "$COORDINATOR" n4 n5 n6'
