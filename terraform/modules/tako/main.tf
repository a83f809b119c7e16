# A complete Tako cluster on AWS.
#
# Owns: the connections between the modules. sizing and configuration describe the cluster and need no
# provider. network or existing_network, security, store, secrets and iam create its environment.
# coordinators, nodes, node_group, proxies and collector run it.

data "aws_region" "current" {}

# Amazon Linux 2023 has all packages that boot.py needs, and the glibc version of Tako's releases.
data "aws_ssm_parameter" "ami" {
  count = var.ami == null ? 1 : 0
  name  = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-${module.sizing.architecture}"
}

locals {
  # Version 6 of the provider renamed the attribute `name` to `region`; `id` works in both versions.
  region = data.aws_region.current.id
  zones = distinct(concat(
    [for node in module.sizing.nodes : node.zone],
    [for coordinator in module.sizing.coordinators : coordinator.zone],
    var.more_zones,
  ))
  ami       = var.ami == null ? nonsensitive(data.aws_ssm_parameter.ami[0].value) : var.ami
  ports     = { http = 5711, rpc = 4711, memcached = 11211, coordinator = 17400 }
  listeners = { http = 443, memcached = 11211 }

  network   = var.vpc == null ? module.network[0] : module.existing_network[0]
  store     = var.create_bucket ? module.store[0] : { bucket = var.bucket, arn = "arn:aws:s3:::${var.bucket}" }
  store_url = "s3://${local.store.bucket}/${var.prefix}"

  coordinator_addresses = [
    for id, coordinator in module.sizing.coordinators : "${coordinator.host}:${local.ports.coordinator}"
  ]
  release_bucket_arns = distinct([
    for url in concat([var.release.url], var.collector == null ? [] : [var.collector.release.url]) :
    "arn:aws:s3:::${split("/", trimprefix(url, "s3://"))[0]}"
  ])

  # The bucket and the folder of the setting `files`.
  files_url   = try(var.settings.files.url, var.settings.files, null)
  files_place = local.files_url == null ? null : regex("^s3://([^/]+)/*(.*?)/*$", local.files_url)
  files = local.files_url == null ? null : {
    bucket_arn  = "arn:aws:s3:::${local.files_place[0]}"
    prefix      = local.files_place[1]
    writable    = var.files_writable
    kms_key_arn = try(var.files_kms_key.arn, null)
  }

  environment = var.collector == null ? {} : {
    OTEL_EXPORTER_OTLP_ENDPOINT = "http://collector.${module.sizing.domain}:4318"
    OTEL_SERVICE_NAME           = "tako"
  }
  # The collector scrapes metrics from nodes and proxies. If they also sent their metrics, these would
  # count twice.
  environment_of_asked = var.collector == null ? {} : merge(local.environment, { OTEL_METRICS_EXPORTER = "none" })
  kms_key_arn          = var.kms_key == null ? null : var.kms_key.arn
  kms_key_arns         = [for key in [var.kms_key, var.release_kms_key, var.bucket_kms_key] : key.arn if key != null]

  node_group = var.node_group == null ? null : {
    name = "${var.cluster}-node", max = var.node_group.max, instance_type = var.node_group.instance_type
    spot = var.node_group.spot, spot_instance_types = var.node_group.spot_instance_types
  }
  autoscale = var.node_group == null ? null : merge(var.node_group.targets, {
    min = length(module.sizing.nodes)
    max = length(module.sizing.nodes) + var.node_group.max
  })

  # Settings that all roles share. Each role's module declares the fields that it uses.
  member = {
    cluster         = var.cluster                   # part of names and tags
    subnets         = local.network.private_subnets # by zone
    dns_zone_id     = local.network.dns_zone_id     # the private zone
    security_groups = module.security.groups        # by role

    ami                 = local.ami
    instance_profiles   = module.iam.profiles # by role
    kms_key_arn         = local.kms_key_arn   # for root volumes; null: the default key of EBS
    detailed_monitoring = var.detailed_monitoring

    region      = local.region
    release     = var.release         # Tako's program; the collector has another one
    secret_arns = module.secrets.arns # tls, tokens, issuers, scrape_token
  }
}

module "sizing" {
  source = "../sizing"

  cluster                   = var.cluster
  buckets                   = var.buckets
  coordinators              = var.coordinators
  buckets_per_key           = var.buckets_per_key
  partitions                = var.partitions
  snapshot_interval_seconds = var.snapshot_interval_seconds
  more_instance_types       = var.more_instance_types
  spot_instance_types       = try(var.node_group.spot_instance_types, [])
  load                      = var.load
}

module "configuration" {
  source = "../configuration"

  deployment         = var.deployment
  master_coordinator = sort(keys(var.coordinators))[0]
  coordinators       = module.sizing.coordinators
  nodes              = module.sizing.nodes
  weights            = { for bucket, group in var.buckets : bucket => group.weight }
  buckets_per_key    = var.buckets_per_key
  partitions         = var.partitions
  store_url          = local.store_url
  region             = local.region
  budgets            = module.sizing.budgets
  ports              = local.ports
  autoscale          = local.autoscale
  settings           = merge(var.settings, { snapshot_interval = "${var.snapshot_interval_seconds}s" })
}

module "store" {
  source = "../store"
  count  = var.create_bucket ? 1 : 0

  bucket            = var.bucket
  kms_key_arn       = local.kms_key_arn
  noncurrent_days   = var.noncurrent_days
  access_log_bucket = var.access_log_bucket
}

module "network" {
  source = "../network"
  count  = var.vpc == null ? 1 : 0

  cluster = var.cluster
  region  = local.region
  domain  = module.sizing.domain
  cidr    = var.cidr
  zones   = local.zones
  bucket_arns = concat(
    [local.store.arn],
    local.release_bucket_arns,
    local.files == null ? [] : [local.files.bucket_arn],
    # Packages of Amazon Linux, for manual updates.
    ["arn:aws:s3:::al2023-repos-${local.region}-de612dc2"],
  )
  more_endpoints = distinct(concat(
    # Proxies report the end of their launch there.
    ["autoscaling"],
    var.session_manager ? ["ssm", "ssmmessages"] : [],
    var.collector == null ? [] : ["ec2"],
    length(local.kms_key_arns) == 0 ? [] : ["kms"],
  ))
  public_subnets = !var.internal
  nat            = var.nat
  flow_log_days  = var.flow_log_days
  kms_key_arn    = local.kms_key_arn
}

module "existing_network" {
  source = "../existing_network"
  count  = var.vpc == null ? 0 : 1

  cluster = var.cluster
  region  = local.region
  domain  = module.sizing.domain
  vpc     = var.vpc
}

moved {
  from = module.store
  to   = module.store[0]
}

moved {
  from = module.network
  to   = module.network[0]
}

module "security" {
  source = "../security"

  cluster                = var.cluster
  vpc_id                 = local.network.vpc_id
  vpc_cidr               = var.cidr
  service_cidrs          = var.vpc == null ? null : var.vpc.service_cidrs
  s3_prefix_list_id      = local.network.s3_prefix_list_id
  ports                  = local.ports
  listener_ports         = local.listeners
  memcached              = var.memcached
  client_cidrs           = coalesce(var.client_cidrs, [var.cidr])
  operator_cidrs         = var.operator_cidrs
  collector              = var.collector != null
  collector_egress_cidrs = var.collector == null ? [] : var.collector.egress_cidrs
}

module "secrets" {
  source = "../secrets"

  cluster     = var.cluster
  collector   = var.collector != null
  issuers     = var.issuers
  given       = var.secret_arns
  kms_key_arn = local.kms_key_arn
}

module "iam" {
  source = "../iam"

  cluster    = var.cluster
  region     = local.region
  bucket_arn = local.store.arn
  prefix     = var.prefix
  release_urls = merge(
    { tako = var.release.url },
    var.collector == null ? {} : { collector = var.collector.release.url },
  )
  files                = local.files
  secret_arns          = module.secrets.arns
  kms_key_arns         = local.kms_key_arns
  collector            = var.collector != null
  node_group           = try(local.node_group.name, null)
  more_policy_arns     = var.session_manager ? ["arn:aws:iam::aws:policy/AmazonSSMManagedInstanceCore"] : []
  permissions_boundary = var.permissions_boundary
}

module "coordinators" {
  source = "../coordinators"

  member        = local.member
  coordinators  = module.sizing.coordinators
  instance_type = var.coordinator_instance_type
  store_url     = local.store_url
  configuration = module.configuration.yaml
  port          = local.ports.coordinator
  environment   = local.environment
  node_group    = local.node_group
}

module "nodes" {
  source = "../nodes"

  member        = local.member
  nodes         = module.sizing.nodes
  store_url     = local.store_url
  coordinators  = local.coordinator_addresses
  drain_seconds = var.drain_seconds
  environment   = local.environment_of_asked
}

module "node_group" {
  source = "../node_group"
  count  = var.node_group == null ? 0 : 1

  member       = local.member
  group        = local.node_group
  coordinators = local.coordinator_addresses
  ports        = local.ports
  store_url    = local.store_url
  # The collector does not scrape these nodes, so they send their metrics.
  environment = local.environment
}

module "proxies" {
  source = "../proxies"

  member                       = local.member
  vpc_id                       = local.network.vpc_id
  coordinators                 = local.coordinator_addresses
  instance_type                = var.proxy_instance_type
  size                         = var.proxies
  ports                        = local.ports
  listener_ports               = local.listeners
  memcached                    = var.memcached
  memcached_plain              = var.memcached_plain
  internal                     = var.internal
  load_balancer_subnets        = var.internal ? local.network.private_subnets : local.network.public_subnets
  load_balancer_security_group = module.security.groups["load_balancer"]
  deletion_protection          = var.deletion_protection
  host                         = "proxy.${module.sizing.domain}"
  environment                  = local.environment_of_asked
}

module "collector" {
  source = "../collector"
  count  = var.collector == null ? 0 : 1

  member        = local.member
  release       = var.collector.release
  domain        = module.sizing.domain
  host          = "collector.${module.sizing.domain}"
  nodes         = module.sizing.nodes
  http_port     = local.ports.http
  instance_type = var.collector.instance_type
  endpoint      = var.collector.endpoint
}

# This is a warning and not an error, because the number of partitions cannot change once there is data.
check "partitions" {
  assert {
    condition     = var.partitions >= module.sizing.partitions_advised
    error_message = "${var.partitions} partitions divide unevenly among ${length(var.buckets)} node groups. If the cluster has never started, set partitions to ${module.sizing.partitions_advised}; later, the number is fixed."
  }
}

check "spot" {
  assert {
    condition     = var.node_group == null ? true : !var.node_group.spot || length(var.node_group.spot_instance_types) > 0
    error_message = "All spot nodes have one instance type, so AWS may reclaim many at once. Name further types in node_group.spot_instance_types."
  }
}

check "zones" {
  assert {
    condition     = length(local.zones) >= 3 || length(module.sizing.nodes) < 3
    error_message = "All nodes are in ${length(local.zones)} zones, so the loss of one zone may take away a majority. Use three zones."
  }
}
