# The node group: the time to leave, and the kinds of instances.

mock_provider "aws" {
  source = "../../tests/mocks"
}

variables {
  member = {
    cluster = "shop", subnets = { z-a = "subnet-a", z-b = "subnet-b" }, security_groups = { node = "sg-1" }
    ami     = "ami-1", instance_profiles = { node = "shop-node" }, kms_key_arn = null, region = "r"

    release     = { url = "s3://rel/tako-1", sha256 = "0000000000000000000000000000000000000000000000000000000000000001" }
    secret_arns = { tls = "arn:tls", tokens = "arn:tokens" }
  }
  group        = { name = "shop-node", max = 4, instance_type = "m6gd.large", spot = false, spot_instance_types = [] }
  coordinators = ["c1.s.internal:17400"]
  ports        = { http = 5711, rpc = 4711 }
  store_url    = "s3://store/shop"
  environment  = {}
}

run "nodes_have_time_for_several_moves_and_only_the_coordinator_ends_them" {
  assert {
    condition     = strcontains(output.user_data, "--drain-timeout 600s") && strcontains(output.user_data, "TimeoutStopSec=1210")
    error_message = "systemd may kill a node that waits for the move of another"
  }
  assert {
    condition     = contains(aws_autoscaling_group.node.suspended_processes, "AZRebalance")
    error_message = "autoscaling replaces nodes to balance the zones"
  }
  assert {
    condition     = length(aws_autoscaling_group.node.mixed_instances_policy) == 0 && one(aws_autoscaling_group.node.launch_template).id == aws_launch_template.node.id
    error_message = "spot instances were not requested"
  }
}

run "spot_nodes_have_several_types_and_stop_within_their_notice" {
  variables {
    group = merge(var.group, { spot = true, spot_instance_types = ["m7gd.large"] })
  }
  assert {
    condition     = strcontains(output.user_data, "--drain-timeout 45s") && strcontains(output.user_data, "TimeoutStopSec=100\n")
    error_message = "the node does not drain within two minutes"
  }
  assert {
    condition     = join(" ", aws_autoscaling_group.node.mixed_instances_policy[0].launch_template[0].override[*].instance_type) == "m6gd.large m7gd.large"
    error_message = "a type is missing"
  }
  assert {
    # AWS refuses a mixed group whose template asks for spot instances.
    condition     = aws_autoscaling_group.node.mixed_instances_policy[0].instances_distribution[0].on_demand_percentage_above_base_capacity == 0 && length(aws_launch_template.node.instance_market_options) == 0
    error_message = "the group must ask for spot instances, and the template must not"
  }
}
