# The nodes: an instance each, with NVMe instance storage.
#
# Owns: for each node id an instance, its address and its DNS name. There is no autoscaling group,
# because the configuration names each node. Data on the NVMe disk may be lost with the instance: a
# replaced node recovers it from the object store and the other replicas.

module "boot" {
  source   = "../boot"
  for_each = var.nodes

  role   = "node"
  id     = each.key
  region = var.member.region
  binary = merge(var.member.release, { name = "tako" })
  disk   = true
  command = concat(
    ["/usr/local/bin/tako", "--log-format", "json", "node", "--id", each.key],
    flatten([for address in var.coordinators : ["--coordinator", address]]),
    [
      "--store", var.store_url,
      "--var", "/var/lib/tako",
      "--drain-timeout", "${var.drain_seconds}s",
      "--tls", "/etc/tako/tls",
      "--tokens", "/etc/tako/tokens.yaml",
    ],
    var.member.secret_arns.issuers == null ? [] : ["--issuers", "/etc/tako/issuers.yaml"],
  )
  secrets      = var.member.secret_arns
  environment  = var.environment
  stop_seconds = var.drain_seconds + 30
}

module "address" {
  source = "../address"

  member  = var.member
  role    = "node"
  members = var.nodes
}

resource "aws_instance" "node" {
  for_each = var.nodes

  ami                         = var.member.ami
  instance_type               = each.value.instance_type
  iam_instance_profile        = var.member.instance_profiles["node"]
  ebs_optimized               = true
  monitoring                  = var.member.detailed_monitoring
  user_data_base64            = module.boot[each.key].base64
  user_data_replace_on_change = false
  # A shutdown from inside the instance must not terminate it.
  instance_initiated_shutdown_behavior = "stop"

  tags = {
    Name       = "${var.member.cluster}-${each.key}"
    TakoRole   = "node"
    TakoId     = each.key
    TakoBucket = each.value.bucket
  }

  network_interface {
    network_interface_id = module.address.ids.interfaces[each.key]
    device_index         = 0
  }

  metadata_options {
    http_endpoint = "enabled"
    http_tokens   = "required"
    # One hop only, so that containers and proxies on the instance cannot obtain the role's credentials.
    http_put_response_hop_limit = 1
  }

  root_block_device {
    encrypted   = true
    kms_key_id  = var.member.kms_key_arn
    volume_type = "gp3"
    volume_size = 10
  }

  lifecycle {
    # A new release, image or instance type must not replace or restart all nodes at once. It takes effect
    # when an operator replaces the nodes one after the other (docs/operating/terraform.md).
    ignore_changes = [ami, instance_type, user_data, user_data_base64]
  }
}

moved {
  from = aws_network_interface.node
  to   = module.address.aws_network_interface.this
}

moved {
  from = aws_route53_record.node
  to   = module.address.aws_route53_record.this
}

output "instances" {
  description = "Instance ids by node."
  value       = { for id, instance in aws_instance.node : id => instance.id }
}

output "user_data" {
  description = "User data by node, as text."
  value       = { for id, boot in module.boot : id => boot.text }
}
