# A cluster without fixed nodes. It sleeps until one joins: tako node --join localhost:17400
# docs/operating/scaling.md has a complete example.
active_deployment: fleet
coordinators:
    c1: [localhost, 17400]
auto_replace: on
deployments:
    fleet:
        hash: {buckets_per_key: 3}      # copies, as far as there are nodes
        buckets: join
