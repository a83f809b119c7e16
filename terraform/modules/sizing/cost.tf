# Estimate of the cluster's cost per month.
#
# Owns: the formula of docs/operating/cost.md, "A month", and the nodes' hours times their prices. Prices are
# those of us-east-1, on demand, with S3 Standard and a month of 30 days. The estimate omits
# coordinators, proxies, the load balancer and transfer between zones; docs/operating/terraform.md lists them.

locals {
  month = 2592000
  hours = local.month / 3600
  e     = 2.718281828459045
  load  = var.load

  # Flushes and steps per second if every node and every partition has news. 600 s is the default step_interval.
  flushes_max = length(local.nodes) / var.snapshot_interval_seconds
  steps_max   = var.partitions / 600

  # With few writes, there is one flush and one step per write. There are more steps only if they reach their
  # size limit (64 MiB) before the interval ends.
  flushes = local.flushes_max * (1 - pow(local.e, -local.load.writes_per_second / local.flushes_max))
  steps = max(
    local.steps_max * (1 - pow(local.e, -local.load.writes_per_second / local.steps_max)),
    local.load.bytes_per_second / (64 * local.mib),
  )
  cost = {
    nodes = sum([for node in local.nodes : local.types[node.instance_type].dollars_per_hour]) * local.hours
    store_requests = sum([
      local.month * local.flushes * 0.000005,
      local.month * local.steps * (0.0000235 + (local.replicas.max - 1) * 0.0000086),
      # Cost per partition that receives writes every hour. That is every partition, unless there are
      # fewer writes per hour than partitions.
      0.047 * min(var.partitions, local.load.writes_per_second * 3600),
      0.47 * length(var.coordinators),
      1.04 * local.load.cold_reads_per_second,
      5 * local.load.bytes_per_second / 1000000,
    ])
    store_bytes = 0.023 * local.load.stored_bytes / 1000000000
  }
}
