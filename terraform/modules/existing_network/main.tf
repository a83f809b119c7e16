# A cluster's place in a VPC that exists already. It has the same outputs as module network.
#
# Owns: the private DNS zone, and the checks that the VPC and its subnets suit a cluster.
# Not here: routes, endpoints, NAT and flow logs. They belong to the VPC's owner.

variable "cluster" {
  description = "Name of the cluster."
  type        = string
}

variable "region" {
  description = "Region of the cluster."
  type        = string
}

variable "domain" {
  description = "Name of the private DNS zone."
  type        = string
}

variable "vpc" {
  description = "The VPC, and its subnets by zone."
  type        = object({ id = string, private_subnets = map(string), public_subnets = map(string) })
}

data "aws_vpc" "this" {
  id = var.vpc.id

  lifecycle {
    postcondition {
      condition     = self.enable_dns_support && self.enable_dns_hostnames
      error_message = "The VPC needs DNS support and DNS hostnames, because members find each other in a private DNS zone."
    }
  }
}

data "aws_subnet" "private" {
  for_each = var.vpc.private_subnets
  id       = each.value

  lifecycle {
    # Replicas are spread by the zones that the configuration names, so these must be the true ones.
    postcondition {
      condition     = self.vpc_id == var.vpc.id && self.availability_zone == each.key
      error_message = "${self.id} is in ${self.vpc_id} and ${self.availability_zone}, not in ${var.vpc.id} and ${each.key}."
    }
    postcondition {
      condition     = !self.map_public_ip_on_launch
      error_message = "${self.id} gives instances public addresses. Name a private subnet."
    }
  }
}

data "aws_ec2_managed_prefix_list" "s3" {
  name = "com.amazonaws.${var.region}.s3"
}

resource "aws_route53_zone" "private" {
  name    = var.domain
  comment = "Members of the Tako cluster ${var.cluster}"

  vpc {
    vpc_id = data.aws_vpc.this.id
  }
}

output "vpc_id" {
  description = "The VPC."
  value       = data.aws_vpc.this.id
}

output "private_subnets" {
  description = "Private subnets by zone."
  value       = { for zone, subnet in data.aws_subnet.private : zone => subnet.id }
}

output "public_subnets" {
  description = "Public subnets by zone; empty if there are none."
  value       = var.vpc.public_subnets
}

output "dns_zone_id" {
  description = "The private DNS zone."
  value       = aws_route53_zone.private.zone_id
}

output "s3_prefix_list_id" {
  description = "Prefix list with S3's addresses in this region, for security groups."
  value       = data.aws_ec2_managed_prefix_list.s3.id
}
