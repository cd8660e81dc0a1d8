output "group_name" {
  description = "The Auto Scaling group."
  value       = aws_autoscaling_group.workers.name
}

output "role_name" {
  description = "The workers' role, for rights to more buckets or keys."
  value       = aws_iam_role.worker.name
}

output "security_group_id" {
  description = "The workers' security group, for rules such as the way to your monitoring."
  value       = aws_security_group.worker.id
}
