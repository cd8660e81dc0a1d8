variable "name" {
  description = "Prefix for the names of the created resources."
  type        = string
  default     = "sheaf-coordinator"
}

variable "subnet_ids" {
  description = "One subnet for each coordinator, preferably in different zones. They must reach S3 and SSM without a public address. Do not reorder them, because the position is the node ID."
  type        = list(string)

  validation {
    condition     = contains([3, 5], length(var.subnet_ids))
    error_message = "Specify three or five subnets. A subnet may be repeated."
  }
}

variable "instance_type" {
  description = "The instance type. Changing it restarts all coordinators at once, unless you apply it with -target."
  type        = string
  default     = "m6i.large"
}

variable "image_id" {
  description = "An AMI with systemd, cloud-init, the AWS CLI, and glibc 2.28 or later, such as Amazon Linux 2023. A change applies only to new instances."
  type        = string
}

variable "disk_gib" {
  description = "Size of the disk, which also holds the Raft log."
  type        = number
  default     = 30
}

variable "port" {
  description = "The port on which the coordinators listen."
  type        = number
  default     = 7433
}

variable "client_cidrs" {
  description = "The networks from which clients connect."
  type        = list(string)
}

variable "extra_hosts" {
  description = "DNS names to add to the certificate of every coordinator, besides its private address."
  type        = list(string)
  default     = []
}

variable "options" {
  description = "Additional options for sheaf coordinator. A change applies only to new instances."
  type        = string
  default     = ""

  validation {
    condition     = !can(regex("['\n]", var.options))
    error_message = "The options must be one line without single quotes."
  }
}

variable "bucket" {
  description = "The bucket that holds the store, the data and the bundle. It must be in the provider's region."
  type        = string
}

variable "store_prefix" {
  description = "The prefix of the store in the bucket."
  type        = string

  validation {
    condition     = can(regex("^[\\w.=-]+(/[\\w.=-]+)*$", var.store_prefix))
    error_message = "Specify a prefix without spaces and without a leading or trailing slash."
  }
}

variable "data_prefixes" {
  description = "Prefixes in the bucket that jobs may read and write."
  type        = list(string)

  validation {
    condition     = length(var.data_prefixes) > 0 && alltrue([for prefix in var.data_prefixes : can(regex("^[\\w.=-]+(/[\\w.=-]+)*$", prefix))])
    error_message = "Specify at least one prefix, without spaces and without a leading or trailing slash."
  }
}

variable "bundle_key" {
  description = "The object key of the archive that deploy/vm/bundle.sh created."
  type        = string
}

variable "bundle_sha256" {
  description = "The checksum that bundle.sh printed. A change applies only to new instances."
  type        = string

  validation {
    condition     = can(regex("^[0-9a-f]{64}$", var.bundle_sha256))
    error_message = "The checksum must have 64 hexadecimal digits."
  }
}

variable "authority_parameter" {
  description = "An SSM SecureString parameter, encrypted with the default KMS key, that contains pki/ca.pem and pki/ca.key. Each coordinator issues and renews its own certificate with them."
  type        = string

  validation {
    condition     = startswith(var.authority_parameter, "/")
    error_message = "Give the parameter's path, such as /sheaf/authority."
  }
}
