# Outputs that the commands in docs/operating/terraform.md use. The file is a link in the other example.

output "endpoint" {
  description = "URL of the proxies for clients inside the VPC."
  value       = module.tako.endpoint
}

output "load_balancer" {
  description = "DNS name of the load balancer, assigned by AWS."
  value       = module.tako.load_balancer
}

output "coordinators" {
  description = "HOST:PORT of the coordinators, for `tako ctl -c`."
  value       = module.tako.coordinators
}

output "nodes" {
  description = "Nodes by id."
  value       = module.tako.nodes
}

output "configuration" {
  description = "The configuration that these variables describe."
  value       = module.tako.configuration
}

output "store_url" {
  description = "URL of the object store."
  value       = module.tako.store_url
}

output "secret_arns" {
  description = "ARNs of the secrets whose values the operator adds."
  value       = module.tako.secret_arns
}

output "certificate_names" {
  description = "DNS names that the cluster's certificate must have."
  value       = module.tako.certificate_names
}

output "estimate" {
  description = "Estimates: costs, shares of the node groups, replicas, budgets, and how long the object store may be unavailable."
  value       = module.tako.estimate
}

output "policies" {
  description = "IAM policies by role."
  value       = module.tako.policies
}

output "user_data" {
  description = "The user data of all instances, as text."
  value       = module.tako.user_data
}
