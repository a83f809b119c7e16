"""An AWS account for the real provider: moto, and the few things that moto lacks.

moto stores what it is sent. It runs no instance, and enforces no security group, route or lifecycle hook.
"""

import contextlib
import io
import logging
import os
import threading
import urllib.parse
from collections.abc import Callable, Iterable
from typing import Any
from xml.etree import ElementTree

import boto3
from moto.autoscaling.models import FakeScalingPolicy, LifecycleHook
from moto.autoscaling.responses import AutoScalingResponse
from moto.core import DEFAULT_ACCOUNT_ID
from moto.core.responses import ActionResult, EmptyResult
from moto.ec2.models.elastic_network_interfaces import NetworkInterface
from moto.ec2.models.instances import Instance, InstanceBackend
from moto.ec2.models.launch_templates import LaunchTemplateBackend
from moto.ec2.models.security_groups import SecurityGroupRule
from moto.ec2.responses.monitoring import Monitoring
from moto.route53.responses import Route53
from moto.s3.models import s3_backends
from moto.s3.responses import S3Response
from moto.server import DomainDispatcherApplication, create_backend_app
from werkzeug.serving import make_server

REGION = "eu-central-1"


def wraps(owner: type, name: str) -> Callable[[Callable[..., Any]], None]:
    """Replaces a method of moto. The new one gets the old one as its first argument."""
    old = getattr(owner, name)
    return lambda new: setattr(owner, name, lambda *values, **named: new(old, *values, **named))


# These calls are accepted, and have no effect. Tests find them in `Account.calls`.
for owner, action in [
    (Monitoring, "monitor_instances"),
    (AutoScalingResponse, "complete_lifecycle_action"),
    (AutoScalingResponse, "record_lifecycle_action_heartbeat"),
]:
    setattr(owner, action, lambda _: EmptyResult())
AutoScalingResponse.start_instance_refresh = lambda _: ActionResult({"InstanceRefreshId": "1"})


@wraps(Route53, "create_hosted_zone")
def a_zone_with_a_vpc_is_private(create: Any, call: Any) -> Any:
    if call.params.get("VPC"):
        call.params.setdefault("HostedZoneConfig", {})["PrivateZone"] = True
    return create(call)


@wraps(S3Response, "_bucket_response_put")
def a_new_bucket_keeps_its_tags(put: Any, call: Any, request: Any, bucket: str, query: Any) -> Any:
    answer = put(call, request, bucket, query)
    if not query and call.body:
        tags = ElementTree.fromstring(call.body).findall(".//{*}Tag")
        call.backend.put_bucket_tagging(
            bucket, {it.findtext("{*}Key"): it.findtext("{*}Value") for it in tags}
        )
    return answer


@wraps(SecurityGroupRule, "__init__")
def a_rule_keeps_its_description(make: Any, rule: Any, *values: Any, **named: Any) -> None:
    make(rule, *values, **named)
    peers = [it for it in [*values, *named.values()] if isinstance(it, dict) and "PrefixListId" in it]
    rule.of_prefix_list = peers[0].get("Description") if peers else None


SecurityGroupRule.description = property(
    lambda it: it.ip_range.get("Description") or it.source_group.get("Description") or it.of_prefix_list
)


@wraps(LaunchTemplateBackend, "create_launch_template")
def a_template_keeps_its_own_tags_apart(
    create: Any, backend: Any, name: str, about: str, data: Any, tags: Any
) -> Any:
    for_instances = [
        it for it in data.get("TagSpecifications", []) if it["ResourceType"] != "launch-template"
    ]
    return create(backend, name, about, data | {"TagSpecifications": for_instances}, tags)


@wraps(FakeScalingPolicy, "__init__")
def a_policy_is_enabled(make: Any, policy: Any, *values: Any, **named: Any) -> None:
    make(policy, *values, **named)
    policy.enabled = True
    policy.predictive_scaling_configuration = policy.predictive_scaling_configuration or None


@wraps(LifecycleHook, "__init__")
def a_hook_notifies_nobody(make: Any, hook: Any, *values: Any, **named: Any) -> None:
    make(hook, *values, **named)
    hook.role_arn = hook.notification_target_arn = None


@wraps(InstanceBackend, "run_instances")
def an_instance_has_the_groups_of_its_new_interface(run: Any, *values: Any, **named: Any) -> Any:
    groups = [group for interface in named.get("nics", []) for group in interface.pop("Groups", [])]
    return run(*values, **named | {"security_group_ids": [*named.get("security_group_ids", []), *groups]})


@wraps(Instance, "terminate")
def an_ended_instance_frees_its_interfaces(terminate: Any, instance: Any) -> Any:
    state = terminate(instance)
    for interface in instance.nics.values():
        interface.instance = interface.attachment_id = None
        interface.status = "available"
    return state


# The provider takes an empty association for a public address.
association = vars(NetworkInterface)["association"].fget
NetworkInterface.association = property(lambda it: association(it) or None)


class Account(contextlib.ExitStack):
    """moto keeps its state in the process, so a process has only one account."""

    def __init__(self) -> None:
        super().__init__()
        os.environ["MOTO_IAM_LOAD_MANAGED_POLICIES"] = "true"
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.moto, self.lock = DomainDispatcherApplication(create_backend_app), threading.Lock()
        # The fields of each call to EC2, autoscaling, IAM and the load balancers, in their order.
        self.calls: list[dict[str, str]] = []
        # S3 without HTTP. The policy of the module's bucket refuses objects that come without TLS.
        self.s3 = s3_backends[DEFAULT_ACCOUNT_ID]["aws"]
        self.endpoint = self.listen("127.0.0.1")

    def listen(self, host: str) -> str:
        server = make_server(host, 0, self.answer, threaded=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.callback(server.shutdown)
        return f"http://{host}:{server.port}"

    def answer(self, request: dict[str, Any], start_response: Any) -> Iterable[bytes]:
        if request.get("CONTENT_TYPE", "").startswith("application/x-www-form-urlencoded"):
            body = request["wsgi.input"].read(int(request["CONTENT_LENGTH"]))
            request["wsgi.input"] = io.BytesIO(body)
            self.calls.append(dict(urllib.parse.parse_qsl(body.decode())))
        # One request at a time. Otherwise moto may let two conditional writes win.
        with self.lock:
            return list(self.moto(request, start_response))

    def client(self, service: str) -> Any:
        return boto3.Session("dummy", "dummy", region_name=REGION).client(service, endpoint_url=self.endpoint)

    def instances(self) -> dict[str, Any]:
        """The running instances, by name. Of a group's instances, there is one."""
        running = [{"Name": "instance-state-name", "Values": ["running"]}]
        reservations = self.client("ec2").describe_instances(Filters=running)["Reservations"]
        return {
            next(tag["Value"] for tag in instance["Tags"] if tag["Key"] == "Name"): instance
            for reservation in reservations
            for instance in reservation["Instances"]
        }

    def inventory(self) -> set[str]:
        """The names of all that costs money, or that would be in the way of the next cluster."""
        found = set(self.instances())
        for service, call, query in [
            ("ec2", "describe_vpcs", "Vpcs[].VpcId"),
            ("ec2", "describe_subnets", "Subnets[].SubnetId"),
            ("ec2", "describe_security_groups", "SecurityGroups[?GroupName != 'default'].GroupName"),
            ("ec2", "describe_vpc_endpoints", "VpcEndpoints[?State != 'deleted'].ServiceName"),
            ("ec2", "describe_nat_gateways", "NatGateways[?State != 'deleted'].NatGatewayId"),
            ("ec2", "describe_launch_templates", "LaunchTemplates[].LaunchTemplateName"),
            ("autoscaling", "describe_auto_scaling_groups", "AutoScalingGroups[].AutoScalingGroupName"),
            ("elbv2", "describe_load_balancers", "LoadBalancers[].LoadBalancerName"),
            ("iam", "list_roles", "Roles[].RoleName"),
            ("logs", "describe_log_groups", "logGroups[].logGroupName"),
            ("route53", "list_hosted_zones", "HostedZones[].Name"),
            ("s3", "list_buckets", "Buckets[].Name"),
            ("secretsmanager", "list_secrets", "SecretList[?!DeletedDate].Name"),
        ]:
            names = self.client(service).get_paginator(call).paginate().search(query)
            found |= {f"{query.split('[')[0]} {name}" for name in names}
        return found

    def make_bucket(self, name: str) -> None:
        self.client("s3").create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION})
