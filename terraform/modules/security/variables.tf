# Inputs of the security module.

variable "cluster" {
  description = "Name of the cluster."
  type        = string
}

variable "vpc_id" {
  description = "The VPC."
  type        = string
}

variable "vpc_cidr" {
  description = "Address range of the VPC."
  type        = string
}

variable "service_cidrs" {
  description = "Address ranges at which members reach the APIs of AWS; null: vpc_cidr."
  type        = list(string)
  default     = null
}

variable "s3_prefix_list_id" {
  description = "Prefix list with S3's addresses."
  type        = string
}

variable "ports" {
  description = "Ports of all members."
  type        = object({ http = number, rpc = number, memcached = number, coordinator = number })
}

variable "listener_ports" {
  description = "Ports of the load balancer."
  type        = object({ http = number, memcached = number })
}

variable "memcached" {
  description = "True to serve memcached clients."
  type        = bool
}

variable "client_cidrs" {
  description = "Address ranges of the clients."
  type        = list(string)
}

variable "operator_cidrs" {
  description = "Address ranges from which the operator uses tako ctl and tako migrate."
  type        = list(string)

  validation {
    condition     = !contains(var.operator_cidrs, "0.0.0.0/0")
    error_message = "operator_cidrs cannot be 0.0.0.0/0, because everybody who reaches the coordinators' port with a certificate controls the cluster. List the operator's addresses."
  }
}

variable "collector" {
  description = "True if the cluster has a collector."
  type        = bool
  default     = false
}

variable "collector_egress_cidrs" {
  description = "Address ranges to which the collector may send telemetry by HTTPS."
  type        = list(string)
  default     = []
}
