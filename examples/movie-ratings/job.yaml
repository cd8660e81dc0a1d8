# Recommends movies from synthetic ratings with alternating least squares (ALS).
#
#   sheaf demo movie-ratings                       generates the data and runs this job
#
# or step by step, in this directory:
#
#   sheaf data generate movie-ratings --rows 10000 --seed 7 --out data/ratings
#   sheaf run job.yaml
version: 1
name: movie-ratings
seed: 7
params:
  data: data                     # override with --set data=PATH
tables:
  ratings: $data/ratings/
  users: {sql: SELECT DISTINCT user_id FROM ratings}
prepare: SELECT user_id, movie, stars FROM ratings
columns: {user: user_id, item: movie, target: stars}
checks:
  - {not_null: [user_id, movie, stars]}
  - {range: {columns: stars, min: 1, max: 5}}
split: {by: random, test: 0.2}
train:
  algorithm: als
  implicit: true                 # learns which movies a user watches; more stars mean more confidence
  rank: 16
  l2: 0.1
evaluate:
  metrics: [ndcg@10, map@10, precision@10, recall@10, hit_rate@10]
  limits:
    test.ndcg@10: {min: 0.05}
publish: {model: movie-ratings, alias: candidate}
predict: {from: users, recommend: items, top: 5, to: scored/}
