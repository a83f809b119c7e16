# Outputs for the operator.

output "endpoint" {
  description = "URL of the proxies for clients inside the VPC."
  value       = "https://proxy.${module.sizing.domain}"
}

output "load_balancer" {
  description = "DNS name of the load balancer, assigned by AWS."
  value       = module.proxies.load_balancer
}

output "coordinators" {
  description = "HOST:PORT of the coordinators, for `tako ctl -c`."
  value       = local.coordinator_addresses
}

output "nodes" {
  description = "Nodes by id: bucket (the node group), zone, instance id, and place, which is the argument for `tako ctl attach`."
  value = {
    for id, node in module.sizing.nodes : id => {
      bucket   = node.bucket
      zone     = node.zone
      place    = "${id}=${node.host}:${local.ports.http}:${local.ports.rpc}"
      instance = module.nodes.instances[id]
    }
  }
}

output "configuration" {
  description = "The configuration that these variables describe, for `tako check` and `tako migrate`. The running cluster may use another one; ask its coordinators."
  value       = module.configuration.yaml
}

output "store_url" {
  description = "URL of the object store."
  value       = local.store_url
}

output "secret_arns" {
  description = "ARNs of the secrets whose values the operator adds."
  value       = module.secrets.arns
}

output "certificate_names" {
  description = "DNS names that the cluster's certificate must have. Add the names that clients outside the VPC use for the load balancer."
  value = concat(
    ["*.${module.sizing.domain}"],
    # Nodes of the group have only the names that EC2 gives them.
    var.node_group == null ? [] : [local.region == "us-east-1" ? "*.ec2.internal" : "*.${local.region}.compute.internal"],
  )
}

output "estimate" {
  description = "Estimates: costs, shares of the node groups, replicas, budgets, and how long the object store may be unavailable."
  value = {
    dollars_per_month = module.sizing.dollars_per_month
    outage_seconds    = module.sizing.outage_seconds
    shares            = module.sizing.shares
    replicas          = module.sizing.replicas
    budgets           = module.sizing.budgets
  }
}

output "policies" {
  description = "IAM policies by role. `tako ctl backup` needs the node's permissions for the store."
  value       = module.iam.policies
}

output "user_data" {
  description = "The user data of all instances, as text."
  value = merge(
    module.coordinators.user_data,
    module.nodes.user_data,
    { proxy = module.proxies.user_data },
    var.node_group == null ? {} : { node_group = module.node_group[0].user_data },
    var.collector == null ? {} : { collector = module.collector[0].user_data },
  )
}
