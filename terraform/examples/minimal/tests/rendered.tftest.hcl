# Plans and applies the example with a mocked provider, which creates nothing. `terraform/check` also
# reads the rendered user data and configuration from here.

mock_provider "aws" {
  source = "../../tests/mocks"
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
