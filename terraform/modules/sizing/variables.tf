# Inputs of the sizing module. They describe the layout of the whole cluster.

variable "cluster" {
  description = "Name of the cluster; the DNS names of its members are <id>.<cluster>.internal."
  type        = string

  validation {
    # This name is also the prefix for names of load balancers, which have at most 32 characters, and of
    # buckets.
    condition     = can(regex("^[a-z][a-z0-9-]{0,17}[a-z0-9]$", var.cluster))
    error_message = "cluster must have 2 to 19 lower-case letters, digits and hyphens, begin with a letter and not end with a hyphen."
  }
}

variable "buckets" {
  description = "The node groups. The nodes of a group have one instance type and hold the same partitions. Each node has a fixed zone, because a new zone means a new machine."
  type = map(object({
    instance_type = string
    weight        = optional(number, 1)
    nodes         = map(object({ zone = string }))
  }))

  validation {
    condition     = length(var.buckets) > 0 && alltrue([for group in var.buckets : length(group.nodes) > 0])
    error_message = "buckets must have at least one node group, and each group at least one node."
  }
  validation {
    condition = (
      length(distinct(flatten([for group in var.buckets : keys(group.nodes)]))) ==
      length(flatten([for group in var.buckets : keys(group.nodes)]))
    )
    error_message = "buckets: the same node id is in two node groups. Give each node its own id."
  }
  validation {
    condition     = alltrue([for id in flatten([for group in var.buckets : keys(group.nodes)]) : can(regex("^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$", id))])
    error_message = "buckets: node ids must have only lower-case letters, digits and hyphens, because they are part of DNS names."
  }
  validation {
    condition     = alltrue([for group in var.buckets : contains(keys(merge(local.instance_types, var.more_instance_types)), group.instance_type)])
    error_message = "buckets: unknown instance type. Describe it in more_instance_types."
  }
  validation {
    condition     = length(distinct([for group in var.buckets : try(merge(local.instance_types, var.more_instance_types)[group.instance_type].architecture, "unknown")])) == 1
    error_message = "buckets: all instance types must have the same architecture, because all nodes run the same release."
  }
  validation {
    condition     = alltrue([for group in var.buckets : 0.001 <= group.weight && group.weight <= 1000])
    error_message = "buckets: weights must be 0.001 to 1000."
  }
}

variable "coordinators" {
  description = "Coordinators by id. The first in alphabetical order starts as master."
  type        = map(object({ zone = string }))
}

variable "buckets_per_key" {
  description = "Number of node groups that store each key."
  type        = number

  validation {
    condition     = 1 <= var.buckets_per_key && var.buckets_per_key <= min(16, length(var.buckets))
    error_message = "buckets_per_key must be 1 to 16, and at most the number of node groups."
  }
}

variable "partitions" {
  description = "Number of partitions, a power of two; fixed for the life of the data."
  type        = number

  validation {
    condition     = contains([for k in range(0, 13) : pow(2, k)], var.partitions)
    error_message = "partitions must be a power of two from 1 to 4096."
  }
}

variable "snapshot_interval_seconds" {
  description = "The configuration's snapshot.interval in seconds, for the estimate of costs."
  type        = number
  default     = 10
}

variable "journal_disk_gib_max" {
  description = "Maximum size of a node's journal on its NVMe disk. A larger journal survives a longer outage of the object store, but takes longer to replay at a start."
  type        = number
  default     = 32
}

variable "more_instance_types" {
  description = "Further instance types, which instance_types.tf lacks. Each must have exactly one NVMe disk."
  type = map(object({
    architecture     = string
    vcpus            = number
    memory_gib       = number
    disk_gb          = number
    dollars_per_hour = number
  }))
  default = {}
}

variable "spot_instance_types" {
  description = "Further types that nodes of the Auto Scaling group (node_group) may have."
  type        = list(string)
  default     = []

  validation {
    condition = alltrue([for type in var.spot_instance_types : try(
      local.known_types[type].architecture == values(local.types)[0].architecture &&
      local.known_types[type].memory_gib >= local.weakest.memory_gib && local.known_types[type].disk_gb >= local.weakest.disk_gb,
      false,
    )])
    error_message = "node_group.spot_instance_types: each type must be known, have the architecture of the nodes in the variable buckets, and have at least the memory and disk of their smallest type."
  }
}

variable "load" {
  description = "Expected load of the cluster, for the estimate of costs."
  type = object({
    writes_per_second     = optional(number, 100)
    bytes_per_second      = optional(number, 1000000)
    cold_reads_per_second = optional(number, 1)
    stored_bytes          = optional(number, 100000000000)
  })
  default = {}
}
