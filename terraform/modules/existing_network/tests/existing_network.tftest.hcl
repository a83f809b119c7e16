# A VPC or a subnet that does not suit a cluster is refused.

mock_provider "aws" {
  mock_data "aws_vpc" {
    defaults = { enable_dns_support = true, enable_dns_hostnames = true }
  }
  mock_data "aws_subnet" {
    defaults = { vpc_id = "vpc-1", availability_zone = "r-a", map_public_ip_on_launch = false }
  }
}

variables {
  cluster = "shop"
  region  = "r"
  domain  = "shop.internal"
  vpc     = { id = "vpc-1", private_subnets = { r-a = "subnet-a" }, public_subnets = {} }
}

run "a_private_subnet_of_its_zone_is_taken" {
  command = plan
  assert {
    condition     = output.private_subnets == { r-a = "subnet-a" }
    error_message = jsonencode(output.private_subnets)
  }
}

run "a_subnet_of_another_zone_is_refused" {
  command = plan
  variables {
    vpc = { id = "vpc-1", private_subnets = { r-b = "subnet-a" }, public_subnets = {} }
  }
  expect_failures = [data.aws_subnet.private]
}

run "a_subnet_of_another_vpc_is_refused" {
  command = plan
  variables {
    vpc = { id = "vpc-2", private_subnets = { r-a = "subnet-a" }, public_subnets = {} }
  }
  expect_failures = [data.aws_subnet.private]
}

run "a_public_subnet_is_refused" {
  command = plan
  override_data {
    target = data.aws_subnet.private
    values = { vpc_id = "vpc-1", availability_zone = "r-a", map_public_ip_on_launch = true }
  }
  expect_failures = [data.aws_subnet.private]
}

run "a_vpc_without_hostnames_is_refused" {
  command = plan
  override_data {
    target = data.aws_vpc.this
    values = { enable_dns_support = true, enable_dns_hostnames = false }
  }
  expect_failures = [data.aws_vpc.this]
}
