output "hosts" {
  description = "The private addresses of the coordinators, for coordinator_hosts of the workers' module."
  value       = values(local.hosts)
}

output "addresses" {
  description = "The value of --addr for clients."
  value       = join(",", [for host in local.hosts : "${host}:${var.port}"])
}

output "instance_ids" {
  description = "The instance of each node ID."
  value       = { for id, instance in aws_instance.member : id => instance.id }
}

output "role_name" {
  description = "The coordinators' IAM role. Use it to grant access to more buckets or keys, or to Session Manager."
  value       = aws_iam_role.coordinator.name
}

output "security_group_id" {
  description = "The coordinators' security group, for coordinator_security_group_id of the workers' module."
  value       = aws_security_group.coordinator.id
}
