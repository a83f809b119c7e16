# A cluster of one node and a node group, in a VPC and a bucket that the test has made. Its instance type
# is described with the size of the test's guests.

terraform {
  required_providers {
    aws = { source = "hashicorp/aws" }
  }
}

provider "aws" {
  region = "eu-central-1"
}

variable "vpc" {
  type = any
}

variable "sha256" {
  type = string
}

variable "collector" {
  type    = any
  default = null
}

module "tako" {
  source = "../../modules/tako"

  cluster = "shop"
  release = { url = "s3://releases/tako", sha256 = var.sha256 }

  vpc           = var.vpc
  client_cidrs  = ["10.7.0.0/16"]
  bucket        = "shared.example"
  create_bucket = false
  prefix        = "teams/shop"

  more_instance_types = {
    "c6id.large" = { architecture = "x86_64", vcpus = 1, memory_gib = 1, disk_gb = 4, dollars_per_hour = 0 }
  }
  buckets         = { b1 = { instance_type = "c6id.large", nodes = { n1 = { zone = "eu-central-1a" } } } }
  buckets_per_key = 1
  partitions      = 2
  coordinators    = { c1 = { zone = "eu-central-1b" } }
  proxies         = { min = 1, max = 2 }
  node_group      = { instance_type = "c6id.large", max = 1 }
  collector       = var.collector

  coordinator_instance_type = "t3.micro"
  proxy_instance_type       = "t3.micro"

  deletion_protection = false
}

output "tako" {
  value = module.tako
}
