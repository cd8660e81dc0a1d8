# Classifies images of handwritten digits with a neural network. README.md gives the source of the data.
#
#   sheaf run network.yaml
version: 1
name: digits-network
seed: 7
params:
  data: data
tables:
  images: $data/digits.parquet
columns:
  target: digit
  key: image
split: {by: random, test: 0.25}
train:
  algorithm: mlp
  task: multiclass
  hidden: [128]
  epochs: 60
  dropout: 0.2
evaluate:
  metrics: [accuracy, f1_macro, log_loss, auc_ovr]
  limits:
    test.accuracy: {min: 0.97}
publish: {model: digits-network}
