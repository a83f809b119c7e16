# Settings reach the configuration, and bring the permissions and arguments that they need.

mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  cluster = "shop"
  release = { url = "s3://rel/tako", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }
  bucket  = "example"
  buckets = {
    b1 = { instance_type = "i4g.large", nodes = { n1 = { zone = "eu-central-1a" } } }
    b2 = { instance_type = "i4g.large", nodes = { n2 = { zone = "eu-central-1b" } } }
    b3 = { instance_type = "i4g.large", nodes = { n3 = { zone = "eu-central-1c" } } }
  }
  coordinators = { c1 = { zone = "eu-central-1a" } }
}

# `terraform/check` gives this configuration, these units and these policies to the real program.
run "with_every_setting" {
  variables {
    issuers        = true
    secret_arns    = { issuers = "arn:aws:secretsmanager:eu-central-1:111122223333:secret:issuers-AbCdEf" }
    files_writable = true
    node_group     = { instance_type = "i4g.large", max = 2 }
    settings = {
      auto_replace                = "10m"
      background_healing          = false
      background_healing_interval = "2d"
      backups                     = [{ every = "1h", keep = 24 }]
      changes                     = "2d"
      consistency                 = "quorum"
      cors_origins                = ["https://app.example"]
      durability                  = "fsync"
      expire                      = [{ prefix = "ccache/", ttl = "30d" }]
      files                       = { url = "s3://crawls/daily/", cold = "^archive-", promote_every = "1h" }
      history                     = "7d"
      memcached_flush_all         = true
      plus_is_space               = false
      points_per_bucket           = 200
      read_repair                 = false
      request_deadline            = "20s"
      segment_history             = "off"
      snapshot_bytes              = "32MiB"
      snapshot_compression        = "none"
      step_interval               = "5m"
      tombstone_grace             = "2d"
      value_bytes_max             = "16MiB"
    }
  }
  assert {
    condition     = yamldecode(output.configuration).history == "7d" && yamldecode(output.configuration).files == var.settings.files
    error_message = output.configuration
  }
  assert {
    condition     = [for member, text in output.user_data : member if strcontains(text, "--issuers /etc/tako/issuers.yaml")] == ["n1", "n2", "n3", "node_group", "proxy"]
    error_message = "nodes and proxies need --issuers"
  }
  assert {
    condition     = [for role, policy in output.policies : role if strcontains(policy, output.secret_arns.issuers)] == ["node", "proxy"]
    error_message = jsonencode(output.policies)
  }
  assert {
    condition     = strcontains(output.policies.node, "arn:aws:s3:::crawls/daily/*")
    error_message = output.policies.node
  }
}

run "files_may_be_a_whole_bucket" {
  variables {
    settings = { files = "s3://crawls" }
  }
  assert {
    condition     = strcontains(output.policies.node, "arn:aws:s3:::crawls/*") && !strcontains(output.user_data["n1"], "--issuers")
    error_message = output.policies.node
  }
}

run "files_in_another_cloud_are_refused" {
  command = plan
  variables {
    settings = { files = "gs://crawls" }
  }
  expect_failures = [var.settings]
}

run "keys_for_files_are_refused" {
  command = plan
  variables {
    settings = { files = { url = "s3://crawls", secret_access_key = "secret" } }
  }
  expect_failures = [var.settings]
}

run "promotions_without_the_right_to_write_are_refused" {
  command = plan
  variables {
    settings = { files = { url = "s3://crawls", promote_every = "1h" } }
  }
  expect_failures = [var.files_writable]
}
