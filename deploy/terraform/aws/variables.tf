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
  description = "An AMI with systemd, cloud-init, curl, the AWS CLI, and glibc 2.28 or later, such as Amazon Linux 2023."
  type        = string
}

variable "disk_gib" {
  description = "Size of the disk, which also holds spilled shards."
  type        = number
  default     = 100
}

variable "subnet_ids" {
  description = "Subnets in the coordinators' VPC that can reach S3 and SSM."
  type        = list(string)
}

variable "replace_unhealthy" {
  description = "Whether an instance powers off, and is replaced, if its worker fails to join or stops responding. Disable it to inspect such an instance."
  type        = bool
  default     = true
}

variable "coordinator_hosts" {
  description = "The host names or addresses of all coordinators. Each must be listed in its coordinator's certificate."
  type        = list(string)
  default     = []
}

variable "coordinator_host" {
  description = "A shorthand for coordinator_hosts with one entry."
  type        = string
  default     = ""
}

variable "coordinator_port" {
  description = "The port on which the coordinators listen."
  type        = number
  default     = 7433
}

variable "coordinator_security_group_id" {
  description = "The coordinators' security group. The module adds rules for the workers to it."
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
