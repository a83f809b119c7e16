# The smallest cluster that survives the loss of a zone: three nodes, a coordinator and a proxy.
#
# Owns: the layout. Everything else uses the defaults of module tako. This example is for trials and
# small loads. One coordinator is enough, because requests do not need it. If the only proxy fails, the
# cluster is unavailable for some minutes, until autoscaling has replaced it.

data "aws_availability_zones" "region" {
  filter {
    name   = "opt-in-status"
    values = ["opt-in-not-required"]
  }
}

locals {
  # Zone names differ between accounts. The list includes zones that are down at present, because nodes
  # must not change zones.
  zones = var.zones != null ? var.zones : sort(data.aws_availability_zones.region.names)
  a     = element(local.zones, 0)
  b     = element(local.zones, 1)
  c     = element(local.zones, 2)
}

module "tako" {
  source = "../../modules/tako"

  cluster = var.cluster
  release = var.release
  bucket  = var.bucket

  buckets = {
    b1 = { instance_type = "m6gd.medium", nodes = { n1 = { zone = local.a } } }
    b2 = { instance_type = "m6gd.medium", nodes = { n2 = { zone = local.b } } }
    b3 = { instance_type = "m6gd.medium", nodes = { n3 = { zone = local.c } } }
  }
  coordinators = { c1 = { zone = local.a } }
  proxies      = { min = 1, max = 2 }

  # Copies of new writes to the store are the largest cost of a small cluster. One a minute costs a sixth
  # of the default, one every 10 s.
  snapshot_interval_seconds = 60

  operator_cidrs      = var.operator_cidrs
  session_manager     = true
  deletion_protection = false
  load                = { writes_per_second = 1, bytes_per_second = 10000, stored_bytes = 1000000000 }
}
