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
  mock_resource "aws_kms_key" {
    defaults = { arn = "arn:aws:kms:eu-central-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab", key_id = "1234abcd-12ab-34cd-56ef-1234567890ab" }
  }
  mock_resource "aws_iam_role" {
    defaults = { arn = "arn:aws:iam::111122223333:role/tako" }
  }
  mock_resource "aws_cloudwatch_log_group" {
    defaults = { arn = "arn:aws:logs:eu-central-1:111122223333:log-group:tako" }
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
  cluster            = "tako-prod"
  region             = "eu-central-1"
  bucket             = "example-tako"
  operator_cidrs     = ["10.9.0.0/24"]
  client_cidrs       = ["10.0.0.0/8"]
  release            = { url = "s3://example-releases/tako", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }
  collector_release  = { url = "s3://example-releases/otelcol-contrib", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }
  telemetry_endpoint = "https://otlp.example.com"
}

run "rendered" {
  assert {
    condition     = length(output.user_data) == 12 + 3 + 2
    error_message = "unexpected members: ${join(", ", keys(output.user_data))}"
  }
  assert {
    condition     = output.estimate.replicas.min == 3 && output.estimate.replicas.max == 3
    error_message = "a partition must have three replicas"
  }
  assert {
    condition     = alltrue([for share in values(output.estimate.shares) : share == 16])
    error_message = "four equal buckets must have a quarter each"
  }
}
