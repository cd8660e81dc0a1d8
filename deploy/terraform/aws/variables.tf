variable "name" {
  description = "Begins the names of what is made."
  type        = string
  default     = "sheaf-worker"
}

variable "workers" {
  description = "Number of machines."
  type        = number
  default     = 2
}

variable "instance_types" {
  description = "Types of one processor family; with more of them, spot machines are easier to get."
  type        = list(string)
  default     = ["m6i.2xlarge", "m6a.2xlarge", "m7i.2xlarge", "m7a.2xlarge"]
}

variable "on_demand_workers" {
  description = "So many of the machines are not spot machines."
  type        = number
  default     = 0
}

variable "image_id" {
  description = "An image with systemd, cloud-init, curl, the aws program, and a glibc as new as the program's."
  type        = string
}

variable "disk_gib" {
  description = "Size of the disk, which also takes spilled shards."
  type        = number
  default     = 100
}

variable "subnet_ids" {
  description = "Subnets of the coordinator's VPC from which S3 and SSM are reached."
  type        = list(string)
}

variable "coordinator_host" {
  description = "A name or address that the coordinator's certificate has."
  type        = string
}

variable "coordinator_port" {
  description = "Where the coordinator listens."
  type        = number
  default     = 7433
}

variable "coordinator_security_group_id" {
  description = "The coordinator's security group; it gets rules for the workers."
  type        = string
}

variable "bucket" {
  description = "Bucket of the store, the data and the bundle, in the provider's region."
  type        = string
}

variable "prefixes" {
  description = "What workers may read and write in it: the store and the data."
  type        = list(string)

  validation {
    condition     = length(var.prefixes) > 0 && alltrue([for prefix in var.prefixes : can(regex("^[\\w.=-]+(/[\\w.=-]+)*$", prefix))])
    error_message = "Name at least one prefix, without spaces and without a slash at either end."
  }
}

variable "bundle_key" {
  description = "Where in the bucket the archive of deploy/vm/bundle.sh is."
  type        = string
}

variable "bundle_sha256" {
  description = "What bundle.sh printed. A new one replaces the machines, a few at a time."
  type        = string

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.bundle_sha256))
    error_message = "A SHA-256 has 64 hexadecimal digits."
  }
}

variable "credential_parameter" {
  description = "SSM SecureString, under the default key, with ca.pem, worker.pem and worker.key. A join token would serve one machine only."
  type        = string

  validation {
    condition     = startswith(var.credential_parameter, "/")
    error_message = "Give the parameter's path, such as /sheaf/worker."
  }
}
