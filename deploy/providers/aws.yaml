# Spot instances in the default VPC. The prices are examples; look up those of your region.
provider: aws
store: s3://lake/sheaf
allow: [s3://lake/data]
coordinators: {count: 3, type: m7i.large, price_per_hour: 0.10}
workers:
  max: 20
  types: [m7i.2xlarge, m6a.2xlarge]
  spot: true
  price_per_hour: 0.16
  on_demand_price_per_hour: 0.40
aws:
  region: us-east-1
  clients: [203.0.113.7/32]
