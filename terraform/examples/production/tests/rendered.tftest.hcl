# Plans and applies the example with a mocked provider, which creates nothing. `terraform/check` also
# reads the rendered user data and configuration from here.

mock_provider "aws" {
  source = "../../tests/mocks"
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
