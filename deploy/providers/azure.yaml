# Spot machines on Azure. Run `az login` and `sheaf cluster up azure.yaml` on the machine in `coordinators.host`, with
# the same SHEAF_STORES. The subnet needs a route to the storage account, and a NAT gateway for packages.
provider: command
store: az://lake/sheaf
allow: [az://lake/data]
coordinators: {host: 10.0.0.4}
workers:
  max: 20
  threads: 8
  memory: 22GiB
  boot_time: 90s
  environment:
    SHEAF_STORES: '[{"prefix": "az://lake", "account": "myaccount", "credentials": "role"}]'
command:
  launch: [./azure.sh, launch]
  list: [./azure.sh, list]
  diagnose: [./azure.sh, diagnose]
  terminate: [./azure.sh, terminate]
  timeout: 5m
  environment:
    VM_SUBSCRIPTION: ID
    VM_RESOURCE_GROUP: sheaf
    VM_SUBNET: /subscriptions/ID/resourceGroups/sheaf/providers/Microsoft.Network/virtualNetworks/sheaf/subnets/default
    VM_OPTIONS: >-
      --size Standard_D8s_v5 --image Canonical:ubuntu-24_04-lts:server:latest --os-disk-size-gb 100
      --priority Spot --eviction-policy Delete --admin-username azureuser --ssh-key-values id_rsa.pub
      --assign-identity /subscriptions/ID/resourceGroups/sheaf/providers/Microsoft.ManagedIdentity/userAssignedIdentities/sheaf
    VM_FETCH_BUNDLE: curl --fail --silent --show-error 'https://myaccount.blob.core.windows.net/releases/sheaf-host.tar.gz?SAS'
    VM_BUNDLE_SHA256: the output of deploy/vm/bundle.sh
    VM_METADATA_URL: http://169.254.169.254
