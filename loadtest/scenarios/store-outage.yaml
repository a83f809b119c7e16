# Needs the default store of `loadtest/run scenario`, a folder. The scenario replaces the folder by a file, so every
# request to the store fails at once. For a store that does not answer, see store-hangs.yaml.
about: Every request to the object store fails for half a minute
keys: 10000
value_size: 1KiB
connections: 64
phases:
  - {name: with the store, duration: 20s, rate: 1000/s, read_share: 0.5}
  - {name: without the store, duration: 30s, rate: 1000/s, read_share: 0.5}
  - {name: with the store again, duration: 30s, rate: 1000/s, read_share: 0.5}
events:
  - at: 20s
    name: take the store away
    run: '"$RUN_SCENARIO" --swap-store'
  - at: 50s
    name: bring the store back
    run: '"$RUN_SCENARIO" --swap-store'
