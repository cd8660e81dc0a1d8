# The workers' security group rules and IAM permissions.
data "aws_partition" "this" {}

data "aws_caller_identity" "this" {}

data "aws_security_group" "coordinator" {
  id = var.coordinator_security_group_id
}

locals {
  arn    = "arn:${data.aws_partition.this.partition}"
  bucket = "${local.arn}:s3:::${var.bucket}"
  # join.sh configures workers to serve shuffle data on port 7435.
  links = {
    join     = { from = aws_security_group.worker.id, to = var.coordinator_security_group_id, port = var.coordinator_port }
    answers  = { from = var.coordinator_security_group_id, to = aws_security_group.worker.id, port = 7435 }
    exchange = { from = aws_security_group.worker.id, to = aws_security_group.worker.id, port = 7435 }
  }
}

resource "aws_security_group" "worker" {
  name_prefix = "${var.name}-"
  description = "Sheaf workers"
  vpc_id      = data.aws_security_group.coordinator.vpc_id
}

resource "aws_vpc_security_group_ingress_rule" "link" {
  for_each                     = local.links
  security_group_id            = each.value.to
  referenced_security_group_id = each.value.from
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "link" {
  for_each                     = local.links
  security_group_id            = each.value.from
  referenced_security_group_id = each.value.to
  ip_protocol                  = "tcp"
  from_port                    = each.value.port
  to_port                      = each.value.port
}

resource "aws_vpc_security_group_egress_rule" "https" {
  description       = "S3 and SSM"
  security_group_id = aws_security_group.worker.id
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

data "aws_iam_policy_document" "worker" {
  # Allow listing the whole bucket. Otherwise S3 returns 403 instead of 404 for a missing object.
  statement {
    actions   = ["s3:ListBucket"]
    resources = [local.bucket]
  }
  statement {
    actions   = ["s3:GetObject", "s3:GetObjectVersion", "s3:PutObject", "s3:DeleteObject", "s3:AbortMultipartUpload"]
    resources = [for prefix in var.prefixes : "${local.bucket}/${prefix}/*"]
  }
  statement {
    actions   = ["s3:GetObject"]
    resources = ["${local.bucket}/${var.bundle_key}"]
  }
  statement {
    actions   = ["ssm:GetParameter"]
    resources = ["${local.arn}:ssm:${local.region}:${data.aws_caller_identity.this.account_id}:parameter${var.credential_parameter}"]
  }
}

resource "aws_iam_role" "worker" {
  name_prefix        = "${var.name}-"
  assume_role_policy = data.aws_iam_policy_document.machines.json
}

resource "aws_iam_role_policy" "worker" {
  role   = aws_iam_role.worker.id
  policy = data.aws_iam_policy_document.worker.json
}

resource "aws_iam_instance_profile" "worker" {
  name_prefix = "${var.name}-"
  role        = aws_iam_role.worker.name
}
