# The built-in configuration of `tako cluster`: three nodes that mirror each other.
#
# Written once and not touched again: change it as you like. The coordinator publishes a change
# within seconds; what may not change while the cluster runs is refused (see its log).
# `tako check FILE` shows every setting with its default.
---
active_deployment: local

deployments:
    local:
        hash:
            buckets_per_key: 1          # number of node groups that store each key
        buckets:
            b1:                         # a node group: its nodes mirror each other
                n1: [localhost, 17411, 17421]       # host, HTTP port, RPC port
                n2: [localhost, 17412, 17422]
                n3: [localhost, 17413, 17423]

master_coordinator: c1
coordinators:
    c1: [localhost, 17400]

snapshot:
    interval: 10s                       # new records go to the object store this often
