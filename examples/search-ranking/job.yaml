# Ranks the results of synthetic search queries with LambdaMART.
#
#   sheaf demo search-ranking                      generates the data and runs this job
#
# or step by step, in this directory:
#
#   sheaf data generate search-ranking --rows 5000 --seed 7 --out data/results
#   sheaf run job.yaml
version: 1
name: search-ranking
seed: 7
params:
  data: data                     # override with --set data=PATH
tables:
  results: $data/results/
columns:
  target: relevance              # 0 to 4
  query: query_id                # rows are ranked within each query, and the split never divides a query
  key: result_id
checks:
  - {not_null: [result_id, query_id, relevance]}
  - {unique: result_id}
  - {range: {columns: relevance, min: 0, max: 4}}
  - {row_count: {min: 1000}}
split: {by: random, test: 0.2, validation: 0.1}
features:
  - drop: shelf                  # the warehouse location, which does not affect relevance
train:
  algorithm: gradient_boosting
  objective: lambdarank
  trees: 300
  max_leaves: 31
  learning_rate: 0.1
  early_stopping: {rounds: 30}   # stops on the NDCG@10 of the validation queries
evaluate:
  metrics: [ndcg@1, ndcg@5, ndcg@10, ndcg, map@10, mrr, recall@10]
  limits:
    test.ndcg@10: {min: 0.7}
publish: {model: search-ranking, alias: candidate}
predict: {keep: [query_id], to: scored/}
