output "group_name" {
  description = "The Auto Scaling group."
  value       = aws_autoscaling_group.workers.name
}

output "role_name" {
  description = "The workers' IAM role. Use it to grant access to more buckets or keys."
  value       = aws_iam_role.worker.name
}

output "security_group_id" {
  description = "The workers' security group. Use it to add rules, such as access to your monitoring system."
  value       = aws_security_group.worker.id
}
