"""The preprocessing workloads, their tables, and the engines that Sheaf is compared with."""
