# The interfaces and DNS names of an older cluster: each role's module had its own.

resource "aws_network_interface" "node" {
  for_each  = toset(["n1", "n2"])
  subnet_id = "subnet-a"
}

resource "aws_route53_record" "node" {
  for_each = aws_network_interface.node
  zone_id  = "Z1"
  name     = each.key
  type     = "A"
  ttl      = 60
  records  = ["10.0.0.1"]
}

resource "aws_network_interface" "coordinator" {
  for_each  = toset(["c1"])
  subnet_id = "subnet-a"
}

resource "aws_route53_record" "coordinator" {
  for_each = aws_network_interface.coordinator
  zone_id  = "Z1"
  name     = each.key
  type     = "A"
  ttl      = 60
  records  = ["10.0.0.1"]
}

output "ids" {
  description = "Ids of the interfaces and DNS records, by role."
  value = {
    node = {
      interfaces = { for id, interface in aws_network_interface.node : id => interface.id }
      records    = { for id, record in aws_route53_record.node : id => record.id }
    }
    coordinator = {
      interfaces = { for id, interface in aws_network_interface.coordinator : id => interface.id }
      records    = { for id, record in aws_route53_record.coordinator : id => record.id }
    }
  }
}
