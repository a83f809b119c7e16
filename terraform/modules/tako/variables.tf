# Inputs that describe a cluster. Only those without a default are required; examples/ has a small and a
# large cluster.

variable "cluster" {
  description = "Name of the cluster, 2 to 19 characters. It is part of the names of all resources."
  type        = string
}

variable "release" {
  description = "Tako's program: s3://bucket/key in the cluster's region, and its SHA-256. It must have the nodes' architecture and run with glibc 2.34."
  type        = object({ url = string, sha256 = string })
}

variable "bucket" {
  description = "Name of the S3 bucket for the data."
  type        = string

  validation {
    condition     = can(regex("^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$", var.bucket))
    error_message = "bucket must be the name of an S3 bucket, without s3:// or a folder. The folder is the variable prefix."
  }
}

variable "create_bucket" {
  description = "False if the bucket exists, in the cluster's region. The module then leaves all its settings alone."
  type        = bool
  default     = true
  nullable    = false

  validation {
    condition     = var.create_bucket || var.access_log_bucket == null
    error_message = "access_log_bucket needs create_bucket = true, because the module does not change an existing bucket."
  }
}

variable "prefix" {
  description = "Prefix of the cluster's objects in the bucket."
  type        = string
  default     = "cluster"
}

# Layout

variable "buckets" {
  description = "The node groups. The nodes of a group have one instance type and hold the same partitions."
  type = map(object({
    instance_type = string
    weight        = optional(number, 1)
    nodes         = map(object({ zone = string }))
  }))
}

variable "node_group" {
  description = "An Auto Scaling group of up to `max` nodes that follow the load, in addition to the fixed node groups of `buckets`. With `spot`, they may also have one of `spot_instance_types`. `targets` has the keys cpu, memory, disk, latency and cooldown of `autoscale` (docs/operating/scaling.md)."
  type = object({
    instance_type       = string
    max                 = number
    spot                = optional(bool, false)
    spot_instance_types = optional(list(string), [])
    targets             = optional(map(string), {})
  })
  default = null

  validation {
    condition     = var.node_group == null ? true : contains([for bucket in var.buckets : bucket.instance_type], var.node_group.instance_type)
    error_message = "node_group.instance_type must be one of the types in the variable buckets, because all nodes share their budgets and their release."
  }
  validation {
    condition     = var.node_group == null ? true : var.node_group.spot || length(var.node_group.spot_instance_types) == 0
    error_message = "node_group.spot_instance_types needs spot = true."
  }
  validation {
    condition     = var.node_group == null ? true : 1 <= var.node_group.max && length(setsubtract(keys(var.node_group.targets), ["cpu", "memory", "disk", "latency", "cooldown"])) == 0
    error_message = "node_group: max must be at least 1, and the keys of targets are cpu, memory, disk, latency and cooldown."
  }
}

variable "coordinators" {
  description = "Coordinators by id. The first in alphabetical order starts as master."
  type        = map(object({ zone = string }))

  validation {
    condition     = length(var.coordinators) > 0 && alltrue([for id in keys(var.coordinators) : can(regex("^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$", id))])
    error_message = "coordinators must have at least one entry, and ids of lower-case letters, digits and hyphens."
  }
}

variable "deployment" {
  description = "Name of the layout. A changed layout needs a new name; see docs/operating/terraform.md."
  type        = string
  default     = "cluster"
}

variable "buckets_per_key" {
  description = "Number of node groups that store each key."
  type        = number
  default     = 3
}

variable "partitions" {
  description = "Number of partitions, a power of two; fixed for the life of the data."
  type        = number
  default     = 32
}

variable "snapshot_interval_seconds" {
  description = "Seconds between copies of new writes to the object store. A longer interval is cheaper."
  type        = number
  default     = 10
}

# The type is `any`, because Terraform silently drops the attributes that an object type does not name.
variable "settings" {
  description = "Further settings of the configuration, such as history, cors_origins or files. ../configuration/keys.json lists them; any other is refused."
  type        = any
  default     = {}
  nullable    = false

  validation {
    condition     = !contains(keys(var.settings), "snapshot_interval")
    error_message = "settings.snapshot_interval is refused: set the variable snapshot_interval_seconds."
  }
  validation {
    condition     = try(var.settings.files, null) == null || can(regex("^s3://[a-z0-9.-]+(/[^*?$]*)?$", try(var.settings.files.url, var.settings.files)))
    error_message = "settings.files must be s3://bucket/folder, or have such a url, without * ? or $. The nodes reach no other store."
  }
  validation {
    condition     = length(setintersection(try(keys(var.settings.files), []), ["endpoint", "access_key_id", "secret_access_key"])) == 0
    error_message = "settings.files takes no endpoint and no keys, because everybody who may describe an instance can read its configuration. The nodes use their role."
  }
}

variable "files_writable" {
  description = "True to let nodes replace and delete the files of settings.files, which promotions need."
  type        = bool
  default     = false

  validation {
    condition     = var.files_writable || contains(["off", "no", "false"], try(lower(var.settings.files.promote_every), "off"))
    error_message = "settings.files.promote_every needs files_writable = true."
  }
  validation {
    condition     = !var.files_writable || try(var.settings.files, null) != null
    error_message = "files_writable needs settings.files."
  }
}

variable "issuers" {
  description = "True if nodes and proxies accept the tokens that applications sign. The secret `issuers` then has the file for --issuers."
  type        = bool
  default     = false
}

variable "memcached" {
  description = "True if proxies serve memcached clients."
  type        = bool
  default     = false
}

variable "memcached_plain" {
  description = "True to serve memcached without TLS, for clients that lack it. Their data and tokens can then be read on the network."
  type        = bool
  default     = false
}

variable "drain_seconds" {
  description = "Seconds that a stopping node has to copy its journal into the object store."
  type        = number
  default     = 30
}

# Machines

variable "coordinator_instance_type" {
  description = "Instance type of the coordinators; it must have the nodes' architecture."
  type        = string
  default     = "t4g.micro"
}

variable "proxy_instance_type" {
  description = "Instance type of the proxies; it must have the nodes' architecture."
  type        = string
  default     = "c7g.medium"
}

variable "proxies" {
  description = "Minimum and maximum number of proxies."
  type        = object({ min = number, max = number })
  default     = { min = 2, max = 6 }

  validation {
    condition     = 1 <= var.proxies.min && var.proxies.min <= var.proxies.max
    error_message = "proxies: min must be at least 1, and max at least min."
  }
}

variable "ami" {
  description = "AMI of all instances; null: Amazon Linux 2023. It needs systemd, cloud-init, python3 and glibc 2.34 or newer."
  type        = string
  default     = null
}

variable "more_instance_types" {
  description = "Further instance types, which the sizing module lacks. Each must have exactly one NVMe disk."
  type = map(object({
    architecture     = string
    vcpus            = number
    memory_gib       = number
    disk_gb          = number
    dollars_per_hour = number
  }))
  default = {}
}

variable "detailed_monitoring" {
  description = "True for CloudWatch metrics of nodes, coordinators and the collector every minute; false: every five minutes."
  type        = bool
  default     = false
}

# Network

variable "vpc" {
  description = "An existing VPC and its subnets by zone; null: the module creates one. Members reach the APIs of AWS at `service_cidrs`: the range of the VPC's interface endpoints, or 0.0.0.0/0 through its NAT."
  type = object({
    id              = string
    private_subnets = map(string)
    public_subnets  = optional(map(string), {})
    service_cidrs   = list(string)
  })
  default = null

  validation {
    condition = var.vpc == null ? true : length(setsubtract(
      concat(flatten([for bucket in var.buckets : values(bucket.nodes)[*].zone]), values(var.coordinators)[*].zone),
      keys(var.vpc.private_subnets),
    )) == 0
    error_message = "vpc.private_subnets needs a subnet for the zone of each node and coordinator."
  }
  validation {
    condition     = var.vpc == null ? true : var.internal || length(var.vpc.public_subnets) > 0
    error_message = "internal = false needs vpc.public_subnets, for the load balancer."
  }
  validation {
    condition     = var.vpc == null ? true : length(var.vpc.service_cidrs) > 0
    error_message = "vpc.service_cidrs must not be empty, because members read their secrets there."
  }
  validation {
    condition     = var.vpc == null || var.client_cidrs != null
    error_message = "An existing VPC needs client_cidrs, such as its own address range."
  }
  validation {
    condition     = var.vpc == null || (!var.nat && var.flow_log_days == 0)
    error_message = "nat and flow_log_days are only for a new VPC, because the module does not change an existing one."
  }
}

variable "cidr" {
  description = "Address range of the new VPC."
  type        = string
  default     = "10.42.0.0/16"
}

variable "more_zones" {
  description = "Availability zones for later use. A zone that is added later and sorts before an existing one would renumber, and so replace, the subnets."
  type        = list(string)
  default     = []
}

variable "internal" {
  description = "True if the load balancer has private addresses only."
  type        = bool
  default     = true
}

variable "client_cidrs" {
  description = "Address ranges from which clients reach the load balancer; null: the VPC only."
  type        = list(string)
  default     = null
}

variable "operator_cidrs" {
  description = "Address ranges from which the operator uses tako ctl and tako migrate. These also need a certificate of the cluster."
  type        = list(string)
  default     = []
}

variable "nat" {
  description = "True to give members access to the internet by NAT. Only a collector with an external endpoint needs it."
  type        = bool
  default     = false
}

variable "session_manager" {
  description = "True to allow logins by Session Manager. This adds two interface endpoints, which cost extra."
  type        = bool
  default     = false
}

variable "flow_log_days" {
  description = "Days to keep flow logs; 0 for no flow logs."
  type        = number
  default     = 0
}

variable "deletion_protection" {
  description = "True to protect the load balancer from deletion. To delete it, first apply false."
  type        = bool
  default     = true
}

# Keys, secrets, logs

variable "secret_arns" {
  description = "ARNs of existing secrets. The module creates the others, without values."
  type = object({
    tls          = optional(string)
    tokens       = optional(string)
    issuers      = optional(string)
    scrape_token = optional(string)
  })
  default = {}

  validation {
    condition     = var.issuers || var.secret_arns.issuers == null
    error_message = "secret_arns.issuers needs issuers = true."
  }
}

# An object and not a string: Terraform must know at plan time if there is a key, even if the key's ARN
# is not known yet.
variable "kms_key" {
  description = "KMS key for bucket, volumes, secrets and flow logs; null: AWS's default keys. Its policy must allow autoscaling and CloudWatch Logs to use it."
  type        = object({ arn = string })
  default     = null
}

variable "release_kms_key" {
  description = "KMS key of the release's object, if it has a key of its own."
  type        = object({ arn = string })
  default     = null
}

variable "bucket_kms_key" {
  description = "KMS key of an existing bucket, if it has a key of its own."
  type        = object({ arn = string })
  default     = null

  validation {
    condition     = var.bucket_kms_key == null || !var.create_bucket
    error_message = "bucket_kms_key needs create_bucket = false. A new bucket uses kms_key."
  }
}

variable "files_kms_key" {
  description = "KMS key of the objects of settings.files, if they have a key of their own."
  type        = object({ arn = string })
  default     = null
}

variable "noncurrent_days" {
  description = "Days for which deleted files of the object store can be restored."
  type        = number
  default     = 3
}

variable "access_log_bucket" {
  description = "Existing bucket for the object store's access logs; null: no access logs."
  type        = string
  default     = null
}

variable "permissions_boundary" {
  description = "ARN of the policy that is the permissions boundary of all roles."
  type        = string
  default     = null
}

# Telemetry, estimate

variable "collector" {
  description = "An OpenTelemetry collector: its program (otelcol-contrib) and the endpoint that receives its telemetry. Null: no collector."
  type = object({
    release       = object({ url = string, sha256 = string })
    endpoint      = string
    egress_cidrs  = optional(list(string), [])
    instance_type = optional(string, "t4g.small")
  })
  default = null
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
