# The coordinators' security group rules and IAM permissions. The workers' module adds the rules for the workers.
data "aws_partition" "this" {}

data "aws_caller_identity" "this" {}

data "aws_subnet" "first" {
  id = var.subnet_ids[0]
}

locals {
  arn    = "arn:${data.aws_partition.this.partition}"
  bucket = "${local.arn}:s3:::${var.bucket}"
}

resource "aws_security_group" "coordinator" {
  name_prefix = "${var.name}-"
  description = "Sheaf coordinators"
  vpc_id      = data.aws_subnet.first.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "raft" {
  security_group_id            = aws_security_group.coordinator.id
  referenced_security_group_id = aws_security_group.coordinator.id
  ip_protocol                  = "tcp"
  from_port                    = var.port
  to_port                      = var.port
}

resource "aws_vpc_security_group_egress_rule" "raft" {
  security_group_id            = aws_security_group.coordinator.id
  referenced_security_group_id = aws_security_group.coordinator.id
  ip_protocol                  = "tcp"
  from_port                    = var.port
  to_port                      = var.port
}

resource "aws_vpc_security_group_ingress_rule" "clients" {
  for_each          = toset(var.client_cidrs)
  security_group_id = aws_security_group.coordinator.id
  cidr_ipv4         = each.value
  ip_protocol       = "tcp"
  from_port         = var.port
  to_port           = var.port
}

resource "aws_vpc_security_group_egress_rule" "https" {
  description       = "S3, SSM and alert webhooks"
  security_group_id = aws_security_group.coordinator.id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "tcp"
  from_port         = 443
  to_port           = 443
}

data "aws_iam_policy_document" "machines" {
  statement {
    actions = ["sts:AssumeRole"]
    principals {
      type        = "Service"
      identifiers = ["ec2.amazonaws.com"]
    }
  }
}

data "aws_iam_policy_document" "coordinator" {
  # Allow listing the whole bucket. Otherwise S3 returns 403 instead of 404 for a missing object.
  statement {
    actions   = ["s3:ListBucket"]
    resources = [local.bucket]
  }
  statement {
    actions   = ["s3:GetObject", "s3:GetObjectVersion", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
    resources = [for prefix in concat([var.store_prefix], var.data_prefixes) : "${local.bucket}/${prefix}/*"]
  }
  statement {
    actions   = ["s3:GetObject"]
    resources = ["${local.bucket}/${var.bundle_key}"]
  }
  statement {
    actions   = ["ssm:GetParameter"]
    resources = ["${local.arn}:ssm:${local.region}:${data.aws_caller_identity.this.account_id}:parameter${var.authority_parameter}"]
  }
}

resource "aws_iam_role" "coordinator" {
  name_prefix        = "${var.name}-"
  assume_role_policy = data.aws_iam_policy_document.machines.json
}

resource "aws_iam_role_policy" "coordinator" {
  role   = aws_iam_role.coordinator.id
  policy = data.aws_iam_policy_document.coordinator.json
}

resource "aws_iam_instance_profile" "coordinator" {
  name_prefix = "${var.name}-"
  role        = aws_iam_role.coordinator.name
}
