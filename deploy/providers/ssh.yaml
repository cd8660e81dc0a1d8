# Workers on existing machines. Run `sheaf cluster up ssh.yaml` on the machine in `coordinators.host`.
provider: command
store: /shared/sheaf
allow: [/shared/data]
coordinators: {host: head.example.net}
workers: {max: 3, boot_time: 3s}
command:
  launch: [./ssh.sh, launch]
  list: [./ssh.sh, list]
  terminate: [./ssh.sh, terminate]
  environment:
    SSH_HOSTS: w1.example.net w2.example.net w3.example.net
