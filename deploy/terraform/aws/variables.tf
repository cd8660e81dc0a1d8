variable "name" {
  description = "Prefix for the names of the created resources."
  type        = string
  default     = "sheaf-worker"
}

variable "workers" {
  description = "Number of worker instances."
  type        = number
  default     = 2
}

variable "instance_types" {
  description = "Instance types, all of the same CPU architecture. Listing more types improves spot availability."
  type        = list(string)
  default     = ["m6i.2xlarge", "m6a.2xlarge", "m7i.2xlarge", "m7a.2xlarge"]
}

variable "on_demand_workers" {
  description = "Number of instances that are on-demand instead of spot."
  type        = number
  default     = 0
}

variable "image_id" {
  description = "An AMI with systemd, cloud-init, curl, the AWS CLI, and a glibc at least as new as the one that Sheaf was built with."
  type        = string
}

variable "disk_gib" {
  description = "Size of the disk, which also holds spilled shards."
  type        = number
  default     = 100
}

variable "subnet_ids" {
  description = "Subnets in the coordinator's VPC that can reach S3 and SSM."
  type        = list(string)
}

variable "coordinator_host" {
  description = "The coordinator's host name or address. It must be listed in the coordinator's certificate."
  type        = string
}

variable "coordinator_port" {
  description = "The port on which the coordinator listens."
  type        = number
  default     = 7433
}

variable "coordinator_security_group_id" {
  description = "The coordinator's security group. The module adds rules for the workers to it."
  type        = string
}

variable "bucket" {
  description = "The bucket that holds the store, the data and the bundle. It must be in the provider's region."
  type        = string
}

variable "prefixes" {
  description = "Prefixes in the bucket that workers may read and write. Include the store and the data."
  type        = list(string)

  validation {
    condition     = length(var.prefixes) > 0 && alltrue([for prefix in var.prefixes : can(regex("^[\\w.=-]+(/[\\w.=-]+)*$", prefix))])
    error_message = "Specify at least one prefix, without spaces and without a leading or trailing slash."
  }
}

variable "bundle_key" {
  description = "The object key of the archive that deploy/vm/bundle.sh created."
  type        = string
}

variable "bundle_sha256" {
  description = "The checksum that bundle.sh printed. Changing it starts a rolling replacement of the instances."
  type        = string

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.bundle_sha256))
    error_message = "The checksum must have 64 hexadecimal digits."
  }
}

variable "credential_parameter" {
  description = "An SSM SecureString parameter, encrypted with the default KMS key, that contains ca.pem, worker.pem and worker.key. Do not use a join token, which is valid for only one instance."
  type        = string

  validation {
    condition     = startswith(var.credential_parameter, "/")
    error_message = "Give the parameter's path, such as /sheaf/worker."
  }
}
