# An existing VPC or bucket: what does not suit it is refused. tests/applies.py applies one that does.

mock_provider "aws" {
  source = "../../tests/mocks"
}

override_data {
  target = module.existing_network[0].data.aws_vpc.this
  values = { enable_dns_support = true, enable_dns_hostnames = true }
}

override_data {
  target = module.existing_network[0].data.aws_subnet.private
  values = { vpc_id = "vpc-1", availability_zone = "eu-central-1a", map_public_ip_on_launch = false }
}

variables {
  cluster         = "shop"
  release         = { url = "s3://rel/tako", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }
  bucket          = "example"
  buckets         = { b1 = { instance_type = "i4g.large", nodes = { n1 = { zone = "eu-central-1a" } } } }
  buckets_per_key = 1
  coordinators    = { c1 = { zone = "eu-central-1a" } }
  vpc             = { id = "vpc-1", private_subnets = { eu-central-1a = "subnet-a" }, service_cidrs = ["10.7.0.0/16"] }
  client_cidrs    = ["10.7.0.0/16"]
}

run "nodes_may_use_the_key_of_the_bucket" {
  variables {
    create_bucket  = false
    bucket_kms_key = { arn = "arn:aws:kms:eu-central-1:111122223333:key/theirs" }
  }
  assert {
    condition     = strcontains(output.policies.node, "key/theirs") && output.store_url == "s3://example/cluster"
    error_message = output.policies.node
  }
}

run "a_zone_without_a_subnet_is_refused" {
  command = plan
  variables {
    coordinators = { c1 = { zone = "eu-central-1b" } }
  }
  expect_failures = [var.vpc]
}

run "a_public_load_balancer_needs_public_subnets" {
  command = plan
  variables {
    internal = false
  }
  expect_failures = [var.vpc]
}

run "clients_must_be_named" {
  command = plan
  variables {
    client_cidrs = null
  }
  expect_failures = [var.vpc]
}

run "nat_is_refused" {
  command = plan
  variables {
    nat = true
  }
  expect_failures = [var.vpc]
}

run "access_logs_are_refused" {
  command = plan
  variables {
    create_bucket     = false
    access_log_bucket = "logs"
  }
  expect_failures = [var.create_bucket]
}

run "a_new_bucket_has_no_key_of_its_own" {
  command = plan
  variables {
    bucket_kms_key = { arn = "arn:aws:kms:eu-central-1:111122223333:key/theirs" }
  }
  expect_failures = [var.bucket_kms_key]
}
