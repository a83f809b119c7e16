# Inputs of the coordinators module.

variable "member" {
  description = "Settings that all roles share; `member` in modules/tako/main.tf explains the fields."
  type = object({
    # Network
    cluster = string, subnets = map(string), security_groups = map(string), dns_zone_id = string
    # Instance
    ami = string, instance_profiles = map(string), kms_key_arn = string, detailed_monitoring = bool
    # Program
    region = string, release = object({ url = string, sha256 = string }), secret_arns = object({ tls = string })
  })
}

variable "coordinators" {
  description = "Coordinators by id."
  type        = map(object({ host = string, zone = string }))
}

variable "instance_type" {
  description = "Instance type; it must have the architecture of the release."
  type        = string
}

variable "store_url" {
  description = "The object store, s3://bucket/prefix."
  type        = string
}

variable "configuration" {
  description = "The configuration for a first boot, as YAML."
  type        = string
}

variable "port" {
  description = "Port of all coordinators."
  type        = number
}

variable "environment" {
  description = "Further environment variables of the process."
  type        = map(string)
  default     = {}
}

variable "node_group" {
  description = "The autoscaling group whose size the master sets, and its largest size."
  type        = object({ name = string, max = number })
  default     = null
}
