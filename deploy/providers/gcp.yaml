# Spot instances on Google Cloud. Run `sheaf cluster up gcp.yaml` on the instance in `coordinators.host`, with the same
# SHEAF_STORES. Without external addresses, the subnet needs Private Google Access, and Cloud NAT for packages.
provider: command
store: gs://lake/sheaf
allow: [gs://lake/data]
coordinators: {host: 10.128.0.2}
workers:
  max: 20
  threads: 8
  memory: 22GiB
  join_timeout: 5m
  environment:
    SHEAF_STORES: '[{"prefix": "gs://lake", "credentials": "role"}]'
command:
  launch: [./gcp.sh, launch]
  list: [./gcp.sh, list]
  diagnose: [./gcp.sh, diagnose]
  terminate: [./gcp.sh, terminate]
  timeout: 5m
  environment:
    VM_PROJECT: my-project
    VM_ZONE: us-central1-a
    VM_OPTIONS: >-
      --machine-type=n2-standard-8 --image-family=debian-12 --image-project=debian-cloud --boot-disk-size=100GB
      --service-account=sheaf@my-project.iam.gserviceaccount.com --scopes=cloud-platform --no-address
      --provisioning-model=SPOT --instance-termination-action=DELETE
    VM_FETCH_BUNDLE: gcloud storage cat gs://lake/releases/sheaf-host.tar.gz
    VM_BUNDLE_SHA256: the output of deploy/vm/bundle.sh
    VM_METADATA_URL: http://169.254.169.254
