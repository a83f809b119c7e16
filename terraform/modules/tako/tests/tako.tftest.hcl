# The complete cluster: growing it keeps existing nodes; warnings appear.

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

run "made" {
  assert {
    condition     = yamldecode(output.configuration).active_deployment == "cluster" && output.certificate_names == ["*.shop.internal"]
    error_message = output.configuration
  }
  assert {
    condition     = strcontains(output.user_data["proxy"], "TAKO_STOP_DELAY") && strcontains(output.user_data["proxy"], "TimeoutStopSec=50")
    error_message = "A proxy that stops must serve until the load balancer has noticed."
  }

  assert {
    condition     = length(regexall("OTEL", output.user_data["n1"])) == 0
    error_message = "telemetry is on, but there is no collector"
  }
}

run "grown" {
  variables {
    deployment = "cluster-2"
    buckets = {
      b1 = { instance_type = "i4g.large", nodes = { n1 = { zone = "eu-central-1a" }, n4 = { zone = "eu-central-1b" } } }
      b2 = { instance_type = "i4g.large", nodes = { n2 = { zone = "eu-central-1b" }, n5 = { zone = "eu-central-1c" } } }
      b3 = { instance_type = "i4g.large", nodes = { n3 = { zone = "eu-central-1c" }, n6 = { zone = "eu-central-1a" } } }
    }
  }
  assert {
    condition     = alltrue([for id in ["n1", "n2", "n3"] : output.nodes[id].instance == run.made.nodes[id].instance])
    error_message = "nodes were replaced"
  }
  assert {
    condition     = yamldecode(output.configuration).active_deployment == "cluster-2" && keys(yamldecode(output.configuration).deployments["cluster-2"].buckets.b1) == ["n1", "n4"]
    error_message = output.configuration
  }
  assert {
    condition     = output.estimate.replicas == { min = 6, max = 6 }
    error_message = jsonencode(output.estimate.replicas)
  }
}

run "telemetry_goes_to_the_collector" {
  variables {
    collector = { release = { url = "s3://rel/otelcol", sha256 = "0000000000000000000000000000000000000000000000000000000000000000" }, endpoint = "https://otlp.example.com" }
  }
  assert {
    condition     = strcontains(output.user_data["n1"], "http://collector.shop.internal:4318") && strcontains(output.user_data["collector"], "n3.shop.internal:5711")
    error_message = output.user_data["collector"]
  }
  assert {
    # The collector scrapes nodes and proxies, but not coordinators.
    condition = (
      strcontains(output.user_data["n1"], "OTEL_METRICS_EXPORTER") && strcontains(output.user_data["proxy"], "OTEL_METRICS_EXPORTER") &&
      !strcontains(output.user_data["c1"], "OTEL_METRICS_EXPORTER")
    )
    error_message = "metrics are counted twice, or are missing"
  }
  assert {
    condition     = strcontains(output.user_data["collector"], "service.namespace, value: \"shop\"") || strcontains(output.user_data["collector"], "service.namespace, value: \\\"shop\\\"")
    error_message = output.user_data["collector"]
  }
}

run "with_a_node_group" {
  variables {
    node_group = { instance_type = "i4g.large", max = 2, spot = true, spot_instance_types = ["i4g.xlarge"] }
  }
  assert {
    condition     = yamldecode(output.configuration).autoscale.max == "5" && yamldecode(output.configuration).auto_replace == "on"
    error_message = output.configuration
  }
  assert {
    condition     = contains(output.certificate_names, "*.eu-central-1.compute.internal")
    error_message = "the certificate lacks the names of joining nodes"
  }
  assert {
    condition     = [for role, policy in output.policies : role if strcontains(policy, "SetDesiredCapacity")] == ["coordinator"]
    error_message = "only coordinators may set the size"
  }
  assert {
    condition     = [for role, policy in output.policies : role if strcontains(policy, "RecordLifecycleActionHeartbeat")] == ["node"]
    error_message = "nodes must be able to prolong their hook"
  }
}

run "one_spot_type_is_warned_of" {
  command = plan
  variables {
    node_group = { instance_type = "i4g.large", max = 2, spot = true }
  }
  expect_failures = [check.spot]
}

run "one_zone_is_warned_of" {
  command = plan
  variables {
    buckets = {
      b1 = { instance_type = "i4g.large", nodes = { n1 = { zone = "eu-central-1a" }, n2 = { zone = "eu-central-1a" }, n3 = { zone = "eu-central-1a" } } }
    }
    buckets_per_key = 1
  }
  expect_failures = [check.zones]
}

run "too_few_partitions_are_warned_of" {
  command = plan
  variables {
    partitions = 16
  }
  expect_failures = [check.partitions]
}
