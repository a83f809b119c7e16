# The user data of an instance: a cloud-init document that makes the instance a member of the cluster.
#
# Owns: the files and units of an instance, and their order at a start. The order is: the disk (nodes
# only), secrets and binary (boot.py), the process, the end of the launch (in_service.py).
# In: the role, its command line, and the secrets and binary to download.
# Out: the user data, as plain text and as EC2 expects it. It contains no secret, because everybody who
# may describe the instance can read it. Needs no provider.

terraform {
  required_version = ">= 1.9"
}

locals {
  service = "tako-${var.role}"
  files = merge(
    {
      "/etc/tako/boot.json" = {
        mode = "0644"
        content = jsonencode({
          role        = var.role
          region      = var.region
          binary      = var.binary
          secrets     = { for name, arn in var.secrets : name => arn if arn != null }
          environment = var.environment
          coordinator = var.configuration == null ? null : {
            configuration = "/var/lib/tako/cluster.yaml"
            peers         = var.peers
          }
          launch = var.launch
          leave  = var.leave
        })
      }
      "/usr/local/lib/tako/boot.py" = {
        mode    = "0755"
        content = file("${path.module}/templates/boot.py")
      }
      "/etc/systemd/system/tako-boot.service" = {
        mode    = "0644"
        content = templatefile("${path.module}/templates/tako-boot.service", { service = local.service })
      }
      "/etc/systemd/system/${local.service}.service" = {
        mode = "0644"
        content = templatefile("${path.module}/templates/tako.service", {
          role         = var.role
          id           = var.id
          command      = join(" ", var.command)
          disk         = var.disk
          stop_seconds = var.stop_seconds
        })
      }
    },
    var.disk ? {
      "/usr/local/lib/tako/disk.sh" = {
        mode    = "0755"
        content = file("${path.module}/templates/disk.sh")
      }
      "/etc/systemd/system/tako-disk.service" = {
        mode    = "0644"
        content = file("${path.module}/templates/tako-disk.service")
      }
    } : {},
    var.configuration == null ? {} : {
      "/etc/tako/cluster.yaml" = { mode = "0644", content = var.configuration }
    },
    var.launch == null ? {} : {
      "/usr/local/lib/tako/in_service.py" = {
        mode    = "0755"
        content = file("${path.module}/templates/in_service.py")
      }
      "/etc/systemd/system/tako-in-service.service" = {
        mode    = "0644"
        content = templatefile("${path.module}/templates/tako-in-service.service", { service = local.service })
      }
    },
    var.leave == null ? {} : {
      "/usr/local/lib/tako/leave.py"           = { mode = "0755", content = file("${path.module}/templates/leave.py") }
      "/etc/systemd/system/tako-leave.service" = { mode = "0644", content = file("${path.module}/templates/tako-leave.service") }
    },
    contains(var.command, "--scale-command") ? {
      "/usr/local/lib/tako/scale.py" = { mode = "0755", content = file("${path.module}/templates/scale.py") }
    } : {},
    { for path, content in var.files : path => { mode = "0644", content = content } },
  )

  cloud_config = {
    # The user `tako` must exist before the units and boot.py give files to it.
    users       = ["default", { name = "tako", system = true, shell = "/usr/sbin/nologin", no_create_home = true }]
    write_files = [for path, file in local.files : { path = path, permissions = file.mode, content = file.content }]
    runcmd = concat(
      [["mkdir", "-p", "/var/lib/tako"], ["chown", "tako:tako", "/var/lib/tako"], ["systemctl", "daemon-reload"]],
      var.disk ? [["systemctl", "enable", "--now", "tako-disk.service"]] : [],
      # cloud-init does not wait for these units, because the operator may add the secrets much later.
      [concat(
        ["systemctl", "enable", "--now", "--no-block", "tako-boot.service", "${local.service}.service"],
        var.launch == null ? [] : ["tako-in-service.service"],
        var.leave == null ? [] : ["tako-leave.service"],
      )],
    )
  }
  text = "#cloud-config\n${yamlencode(local.cloud_config)}"
}

output "text" {
  description = "The user data, as text."
  value       = local.text
}

output "base64" {
  description = "The user data as EC2 expects it: compressed, because the limit is 16 KiB."
  value       = base64gzip(local.text)

  precondition {
    condition     = length(base64gzip(local.text)) * 3 / 4 <= 16384
    error_message = "The compressed user data is larger than EC2's limit of 16 KiB. Shorten `files` or the configuration."
  }
}
