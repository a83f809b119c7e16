# Plans and applies the example with a mocked provider, which creates nothing. `terraform/check` also
# reads the rendered user data and configuration from here.

# OpenTofu reads this file at `init` and refuses `source`, so the example cannot use ../../tests/mocks.
mock_provider "aws" {
  mock_data "aws_availability_zones" {
    defaults = { names = ["eu-central-1c", "eu-central-1a", "eu-central-1b"] }
  }
  mock_data "aws_region" {
    defaults = { id = "eu-central-1" }
  }
  mock_data "aws_ssm_parameter" {
    defaults = { value = "ami-0123456789abcdef0" }
  }
  mock_data "aws_caller_identity" {
    defaults = { account_id = "111122223333" }
  }
  mock_resource "aws_s3_bucket" {
    defaults = { id = "example-tako", arn = "arn:aws:s3:::example-tako" }
  }
  mock_resource "aws_secretsmanager_secret" {
    defaults = { arn = "arn:aws:secretsmanager:eu-central-1:111122223333:secret:tako-AbCdEf" }
  }
  mock_resource "aws_launch_template" {
    defaults = { id = "lt-0123456789abcdef0" }
  }
  mock_resource "aws_lb" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-central-1:111122223333:loadbalancer/net/tako/0123456789abcdef" }
  }
  mock_resource "aws_lb_target_group" {
    defaults = { arn = "arn:aws:elasticloadbalancing:eu-central-1:111122223333:targetgroup/tako/0123456789abcdef" }
  }
}

variables {
  cluster        = "tako-try"
  region         = "eu-central-1"
  bucket         = "example-tako"
  operator_cidrs = ["10.9.0.0/24"]
  release        = { url = "s3://example-releases/tako", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }
}

run "rendered" {
  assert {
    condition     = output.store_url == "s3://example-tako/cluster"
    error_message = "unexpected store: ${output.store_url}"
  }
  assert {
    condition     = keys(output.user_data) == ["c1", "n1", "n2", "n3", "proxy"]
    error_message = "unexpected members: ${join(", ", keys(output.user_data))}"
  }
  assert {
    condition     = output.nodes["n2"].place == "n2=n2.tako-try.internal:5711:4711"
    error_message = output.nodes["n2"].place
  }
  assert {
    condition     = output.estimate.replicas.min == 3 && output.estimate.replicas.max == 3
    error_message = "a partition must have three replicas"
  }
}
