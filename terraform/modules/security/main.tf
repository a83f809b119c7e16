# Allowed connections between the roles, the operator and the clients.
#
# Owns: a security group per role, and one table with every rule between them. All other connections are
# blocked. Only members and the operator reach the nodes and the coordinators. Clients reach only the
# load balancer, and it reaches HTTP and memcached of the proxies.
# This is the outer of two layers. The ports also use TLS and demand a certificate or a token. There are
# two exceptions: OTLP at the collector has neither, and memcached has no TLS with memcached_plain.

locals {
  groups = merge(
    {
      node          = "Nodes"
      coordinator   = "Coordinators"
      proxy         = "Proxies"
      load_balancer = "The load balancer"
    },
    var.collector ? { collector = "The OpenTelemetry collector" } : {},
  )

  # Source role → destination role = ports. Each pair gets two rules: egress at the source, ingress at
  # the destination. Coordinators reach the nodes' HTTP ports for operators who log in there, because
  # `tako ctl status` queries each node.
  flows = {
    node        = { node = ["rpc"], coordinator = ["coordinator"], collector = ["otlp"] }
    coordinator = { node = ["rpc", "http"], coordinator = ["coordinator"], collector = ["otlp"] }
    proxy       = { node = ["rpc"], coordinator = ["coordinator"], collector = ["otlp"] }
    collector   = { node = ["http"], proxy = ["http"] }

    load_balancer = { proxy = var.memcached ? ["http", "memcached"] : ["http"] }
  }
  ports = merge(var.ports, { otlp = 4318 })

  pairs = merge([
    for from, targets in local.flows : merge([
      for to, names in targets : {
        for name in names : "${from}-${to}-${name}" => { from = from, to = to, port = local.ports[name] }
      } if contains(keys(local.groups), to)
    ]...) if contains(keys(local.groups), from)
  ]...)

  # `tako ctl` and `tako migrate` send commands to coordinators. They also query nodes and proxies.
  operator = {
    for pair in setproduct(["coordinator:coordinator", "node:http", "node:rpc", "proxy:http"], var.operator_cidrs) :
    join("-", pair) => {
      to   = split(":", pair[0])[0]
      port = local.ports[split(":", pair[0])[1]]
      cidr = pair[1]
    }
  }
  clients = {
    for pair in setproduct(var.memcached ? ["http", "memcached"] : ["http"], var.client_cidrs) :
    join("-", pair) => { port = var.listener_ports[pair[0]], cidr = pair[1] }
  }
  instances = [for role in keys(local.groups) : role if role != "load_balancer"]
  services = var.service_cidrs == null ? { for role in local.instances : role => { from = role, cidr = var.vpc_cidr } } : {
    for pair in setproduct(local.instances, distinct(var.service_cidrs)) : join("-", pair) => { from = pair[0], cidr = pair[1] }
  }
}

resource "aws_security_group" "this" {
  for_each = local.groups

  name        = "${var.cluster}-${replace(each.key, "_", "-")}"
  description = "${each.value} of the Tako cluster ${var.cluster}"
  vpc_id      = var.vpc_id
  tags        = { Name = "${var.cluster}-${replace(each.key, "_", "-")}" }
}

resource "aws_vpc_security_group_ingress_rule" "between" {
  for_each = local.pairs

  security_group_id            = aws_security_group.this[each.value.to].id
  referenced_security_group_id = aws_security_group.this[each.value.from].id
  description                  = each.key
  from_port                    = each.value.port
  to_port                      = each.value.port
  ip_protocol                  = "tcp"
}

resource "aws_vpc_security_group_egress_rule" "between" {
  for_each = local.pairs

  security_group_id            = aws_security_group.this[each.value.from].id
  referenced_security_group_id = aws_security_group.this[each.value.to].id
  description                  = each.key
  from_port                    = each.value.port
  to_port                      = each.value.port
  ip_protocol                  = "tcp"
}

resource "aws_vpc_security_group_ingress_rule" "operator" {
  for_each = local.operator

  security_group_id = aws_security_group.this[each.value.to].id
  description       = "Operator"
  cidr_ipv4         = each.value.cidr
  from_port         = each.value.port
  to_port           = each.value.port
  ip_protocol       = "tcp"
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each = local.clients

  security_group_id = aws_security_group.this["load_balancer"].id
  description       = "Clients"
  cidr_ipv4         = each.value.cidr
  from_port         = each.value.port
  to_port           = each.value.port
  ip_protocol       = "tcp"
}

# Access to the object store, and to the APIs of AWS.
resource "aws_vpc_security_group_egress_rule" "s3" {
  for_each = toset(local.instances)

  security_group_id = aws_security_group.this[each.key].id
  description       = "S3"
  prefix_list_id    = var.s3_prefix_list_id
  from_port         = 443
  to_port           = 443
  ip_protocol       = "tcp"
}

resource "aws_vpc_security_group_egress_rule" "endpoints" {
  for_each = local.services

  security_group_id = aws_security_group.this[each.value.from].id
  description       = "Endpoints of AWS services"
  cidr_ipv4         = each.value.cidr
  from_port         = 443
  to_port           = 443
  ip_protocol       = "tcp"
}

# The endpoint to which the collector forwards telemetry. EC2 refuses a rule that the group has already.
resource "aws_vpc_security_group_egress_rule" "collector" {
  for_each = setsubtract(var.collector_egress_cidrs, coalesce(var.service_cidrs, []))

  security_group_id = aws_security_group.this["collector"].id
  description       = "Where telemetry goes"
  cidr_ipv4         = each.key
  from_port         = 443
  to_port           = 443
  ip_protocol       = "tcp"
}
