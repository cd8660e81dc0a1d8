# Workers as Slurm jobs. Run `sheaf cluster up slurm.yaml` on the machine in `coordinators.host`.
provider: command
store: /shared/sheaf
allow: [/shared/data]
coordinators: {host: login.example.net}
# The join timeout includes the time in Slurm's queue.
workers: {max: 20, threads: 8, memory: 24GiB, join_timeout: 2h}
command:
  launch: [./slurm.sh, launch]
  list: [./slurm.sh, list]
  terminate: [./slurm.sh, terminate]
  environment:
    # The signal drains a worker before its time limit.
    SLURM_OPTIONS: --cpus-per-task=8 --mem=32G --time=8:00:00 --signal=B:TERM@60
