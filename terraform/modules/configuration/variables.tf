# Inputs of the configuration module. The sizing module computes the layout, the names and the budgets.

variable "deployment" {
  description = "Name of the layout. A change of nodes, node groups, weights or levels needs a new name, because tako migrate moves data from the active layout to one with another name."
  type        = string

  validation {
    condition     = can(regex("^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}$", var.deployment))
    error_message = "deployment must have 1 to 64 letters, digits, dots, underscores and hyphens, and must not begin with a dot or hyphen."
  }
}

variable "master_coordinator" {
  description = "Id of the coordinator that numbers the epochs and carries out migrations."
  type        = string
}

variable "coordinators" {
  description = "Coordinators by id."
  type        = map(object({ host = string, zone = string }))
}

variable "nodes" {
  description = "Nodes by id."
  type        = map(object({ bucket = string, host = string, zone = string, instance_type = string }))
}

variable "weights" {
  description = "Weights of the node groups."
  type        = map(number)
  default     = {}
}

variable "buckets_per_key" {
  description = "Number of node groups that store each key."
  type        = number
}

variable "partitions" {
  description = "Number of partitions; fixed for the life of the data."
  type        = number
}

variable "store_url" {
  description = "The object store, s3://bucket/prefix."
  type        = string
}

variable "region" {
  description = "Region of the object store."
  type        = string
}

variable "budgets" {
  description = "Budgets for journal and cache, in the configuration's format."
  type = object({
    journal = object({ memory = string, disk = string })
    cache   = object({ records = string, memory = string, disk = string })
  })
}

variable "ports" {
  description = "Ports of all members."
  type        = object({ http = number, rpc = number, memcached = number, coordinator = number })
}

# The type is `any`, because Terraform silently drops the attributes that an object type does not name.
variable "settings" {
  description = "Further settings of the configuration, by their names in keys.json. docs/reference/configuration.md explains them."
  type        = any
  default     = {}
  nullable    = false

  validation {
    condition = length(setsubtract(keys(var.settings), keys(local.keys.settings))) == 0
    error_message = join("\n", [
      for name in setsubtract(keys(var.settings), keys(local.keys.settings)) :
      "settings.${name} is refused: ${lookup(local.keys.refused, name, "the settings are ${join(", ", keys(local.keys.settings))}")}."
    ])
  }
  validation {
    condition     = contains(["fsync", "os", "none"], try(coalesce(var.settings.durability), "fsync"))
    error_message = "settings.durability must be fsync, os or none."
  }
  validation {
    condition     = contains(["quorum", "one", "all", "available"], try(coalesce(var.settings.consistency), "quorum"))
    error_message = "settings.consistency must be quorum, one, all or available."
  }
}

variable "autoscale" {
  description = "The rule for the number of nodes, in the configuration's format. It turns auto_replace on by default."
  type        = map(string)
  default     = null
}
