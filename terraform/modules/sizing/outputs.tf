# Outputs for the other modules and the operator.

output "domain" {
  description = "Name of the private DNS zone."
  value       = local.domain
}

output "nodes" {
  description = "Nodes by id: bucket (the node group), instance_type, zone, host."
  value       = local.nodes
}

output "coordinators" {
  description = "Coordinators by id: zone, host."
  value       = local.coordinators
}

output "architecture" {
  description = "Architecture of all nodes: arm64 or x86_64."
  value       = one(distinct([for type in local.types : type.architecture]))
}

output "budgets" {
  description = "Budgets for journal and cache, in the configuration's format."
  value       = local.budgets
}

output "replicas" {
  description = "Number of nodes that hold a partition: min and max over all choices of node groups."
  value       = local.replicas
}

output "shares" {
  description = "The fair share of each node group, in partitions."
  value       = local.shares
}

output "partitions_advised" {
  description = "Number of partitions that keeps every node group within 10% of its fair share."
  value       = local.partitions_advised
}

output "outage_seconds" {
  description = "Seconds that the object store may be unavailable before journals are full, if the expected load is spread evenly. Null without writes."
  value = local.load.bytes_per_second == 0 ? null : floor(
    local.journal_mib * local.mib /
    # Every replica writes each byte to its journal.
    (local.load.bytes_per_second * local.replicas.max / length(local.nodes))
  )
}

output "dollars_per_month" {
  description = "Estimated dollars per month for nodes, store_requests and store_bytes."
  value       = { for part, dollars in local.cost : part => ceil(dollars) }
}
