# Invalid job files with their expected errors. A case has a line `=== name`, options (`--- set name=value`,
# `--- table name=path`), and the job file. A first line `...` inserts a minimal valid job. The errors follow `>>>`.
# To regenerate the errors: SHEAF_BLESS=tests/file/bad.yaml cargo test -p sheaf-job-spec bad_files

=== empty file
# nothing
>>>
error: the file is empty
 --> job.yaml:1:1
  |
1 | # nothing
  | ^
  = help: a job starts with `version: 1`, `name:` and `tables:`

=== not a map
- version: 1
>>>
error: the job must be a map (`key: value`), found a list
 --> job.yaml:1:1
  |
1 | - version: 1
  | ^

=== missing keys
x-note: only this
>>>
error: `name` is missing
 --> job.yaml:1:1
  |
1 | x-note: only this
  | ^
  = help: name the experiment: it is also the model's name in the registry

error: `tables` is missing
 --> job.yaml:1:1
  |
1 | x-note: only this
  | ^
  = help: declare at least one table: `tables: {rows: data/rows.parquet}`

error: `version` is missing
 --> job.yaml:1:1
  |
1 | x-note: only this
  | ^
  = help: write `version: 1`

=== wrong version and name
version: 2
name: Card Fraud
tables: {rows: rows.parquet}
>>>
error: unsupported job file version 2
 --> job.yaml:1:10
  |
1 | version: 2
  |          ^
  = help: this build supports `version: 1`

error: `Card Fraud` is not a valid registry name
 --> job.yaml:2:7
  |
2 | name: Card Fraud
  |       ^^^^^^^^^^
  = help: use up to 100 characters from a-z, 0-9, `.`, `_` and `-`, starting with a letter or digit

=== unknown key with a near one
...
colums: {target: y}
>>>
error: unknown key `colums`
 --> job.yaml:4:1
  |
4 | colums: {target: y}
  | ^^^^^^
  = help: did you mean `columns`?

=== unknown key without a near one
...
banana: 1
>>>
error: unknown key `banana`
 --> job.yaml:4:1
  |
4 | banana: 1
  | ^^^^^^
  = help: valid keys for a job: version, name, seed, params, dialect, model, python, functions, catalog, tables, point_in_time, prepare, columns, forecast, checks, split, features, train, script, tune, evaluate, monitor, publish, refresh, predict, write, pool

=== duplicate key
...
seed: 1
columns: {target: y, target: z}
seed: 2
>>>
error: duplicate key `target`; it first appears on line 5, column 11
 --> job.yaml:5:22
  |
5 | columns: {target: y, target: z}
  |                      ^^^^^^
  = help: keep one of them

error: duplicate key `seed`; it first appears on line 4, column 1
 --> job.yaml:6:1
  |
6 | seed: 2
  | ^^^^
  = help: keep one of them

=== limits at work
...
columns: {target: y}
train: {algorithm: logistic_regression}
monitor:
  drift: [{metric: pis, max: 0.2}, {metric: ks}]
  fairness: {metric: disparate_impact, min: 0.8}
  false_alarms: 5
  webhook: https://hooks.example/x
>>>
error: `pis` is not a metric of `drift`
 --> job.yaml:7:20
  |
7 |   drift: [{metric: pis, max: 0.2}, {metric: ks}]
  |                    ^^^
  = help: did you mean `psi`?

error: `monitor.drift[1]` has no bound
 --> job.yaml:7:36
  |
7 |   drift: [{metric: pis, max: 0.2}, {metric: ks}]
  |                                    ^
  = help: set `min`, `max` or both

error: `monitor.fairness.columns` is missing
 --> job.yaml:8:13
  |
8 |   fairness: {metric: disparate_impact, min: 0.8}
  |             ^
  = help: list the columns that define the groups: `columns: [sex]`

error: `false_alarms` must be greater than 0 and at most 1
 --> job.yaml:9:17
  |
9 |   false_alarms: 5
  |                 ^
  = help: write 0.01 to allow a false alarm in one of a hundred monitoring runs

error: unknown key `webhook`
  --> job.yaml:10:3
   |
10 |   webhook: https://hooks.example/x
   |   ^^^^^^^
   = help: a webhook URL is a secret: pass `--alerts` to `sheaf coordinator`, `serve` or `monitor`

=== a promotion without a test
...
columns: {target: y}
train: {algorithm: logistic_regression}
publish: {alias: production, promote: production}
>>>
error: `alias` assigns `production` to every new model, which bypasses `promote`
 --> job.yaml:6:18
  |
6 | publish: {alias: production, promote: production}
  |                  ^^^^^^^^^^
  = help: remove it, or write `alias: candidate`

error: `promote` compares two models on the test split, but no test rows are evaluated
 --> job.yaml:6:39
  |
6 | publish: {alias: production, promote: production}
  |                                       ^^^^^^^^^^
  = help: hold out the most recent rows: `split: {by: time, test: 14d}`

=== flags and includes
...
workers: 4
include: other.yaml
label: y
random_state: 3
>>>
error: unknown key `workers`
 --> job.yaml:4:1
  |
4 | workers: 4
  | ^^^^^^^
  = help: this is a command-line flag, not a job file key: see `sheaf run --help`

error: unknown key `include`
 --> job.yaml:5:1
  |
5 | include: other.yaml
  | ^^^^^^^
  = help: includes are not supported: a job is a single file

error: unknown key `label`
 --> job.yaml:6:1
  |
6 | label: y
  | ^^^^^
  = help: write `columns: {target: …}`

error: unknown key `random_state`
 --> job.yaml:7:1
  |
7 | random_state: 3
  | ^^^^^^^^^^^^
  = help: write `seed`

=== key without value
...
columns:
  target:
  key: id
>>>
error: `target` has no value
 --> job.yaml:5:3
  |
5 |   target:
  |   ^^^^^^
  = help: add a value, or remove the key

=== broken yaml
...
columns: {target: y
>>>
error: not valid YAML: while parsing a flow mapping, did not find expected ',' or '}'
 --> job.yaml:5:1
  |
5 | 
  | ^
  = help: a `{` or `[` is not closed, or a comma is missing

=== star without quotes
...
features:
  - standardize: *
>>>
error: not valid YAML: while scanning an anchor or alias, did not find expected alphabetic or numeric character
 --> job.yaml:5:18
  |
5 |   - standardize: *
  |                  ^
  = help: `*` and `&` have a special meaning at the start of a value: quote it, as in "*"

=== colon in a value
...
prepare: SELECT a: b FROM rows
>>>
error: not valid YAML: mapping values are not allowed in this context
 --> job.yaml:4:18
  |
4 | prepare: SELECT a: b FROM rows
  |                  ^
  = help: quote values that contain `: `

=== tab
...
columns:
	target: y
>>>
error: not valid YAML: tabs disallowed within this context (block indentation)
 --> job.yaml:5:2
  |
5 |  target: y
  |  ^
  = help: indent with spaces, not tabs

=== merge key
...
x-base: &base {target: y}
columns: {<<: *base, key: id}
>>>
error: merge keys (`<<`) are not supported
 --> job.yaml:5:11
  |
5 | columns: {<<: *base, key: id}
  |           ^^
  = help: list the keys explicitly, or use an alias (`*name`) for an entire value

=== second document
...
---
version: 1
>>>
error: found a second YAML document; a job file must contain only one
 --> job.yaml:4:1
  |
4 | ---
  | ^^^

=== unknown alias
...
columns: {target: *nobody}
>>>
error: not valid YAML: while parsing node, found unknown anchor
 --> job.yaml:4:19
  |
4 | columns: {target: *nobody}
  |                   ^
  = help: `*name` refers to a value that was marked with `&name` earlier; quote it if it is a string

=== tag
...
seed: !!int "7"
>>>
error: tags (`!…`) are not supported
 --> job.yaml:4:7
  |
4 | seed: !!int "7"
  |       ^^^^^^^^^
  = help: quote the value if it is a string

=== seed too large
...
seed: 18446744073709551616
>>>
error: `seed` must be an integer from 0 to 18446744073709551615, found the number 18446744073709551616
 --> job.yaml:4:7
  |
4 | seed: 18446744073709551616
  |       ^^^^^^^^^^^^^^^^^^^^

=== params
...
params:
  1st: a
  now: 2026-01-01
  day: 2026-02-30
  list: [1, 2]
  db_password: hunter2
  from_env: {env: NOT_SET}
  typo: {evn: HOME}
>>>
error: `1st` is not a valid parameter name
 --> job.yaml:5:3
  |
5 |   1st: a
  |   ^^^
  = help: use letters, digits and underscores, not starting with a digit

error: `now` is a built-in parameter that holds the submission time
 --> job.yaml:6:3
  |
6 |   now: 2026-01-01
  |   ^^^
  = help: choose another name

error: `2026-02-30` is not a valid date
 --> job.yaml:7:8
  |
7 |   day: 2026-02-30
  |        ^^^^^^^^^^

error: `params.list` must be a single value or {env: NAME, default: value}, found a list
 --> job.yaml:8:9
  |
8 |   list: [1, 2]
  |         ^

error: `db_password` looks like a secret, but parameters are stored with the job
 --> job.yaml:9:3
  |
9 |   db_password: hunter2
  |   ^^^^^^^^^^^
  = help: the operator configures credentials per URL prefix; do not put them in a job file

error: `params.from_env` has no default, and its environment variable is not set
  --> job.yaml:10:13
   |
10 |   from_env: {env: NOT_SET}
   |             ^
   = help: set the variable, add `default:`, or pass --set from_env=…

error: unknown key `evn`
  --> job.yaml:11:10
   |
11 |   typo: {evn: HOME}
   |          ^^^
   = help: did you mean `env`?

=== set of an unknown parameter, and of a wrong type
--- set dtaa=x
--- set n=many
--- set day=tomorrow
--- set flag=yes
version: 1
name: small
params: {data: d, n: 3, day: 2026-01-01, flag: true}
tables: {rows: $data/rows.parquet}
>>>
error: --set dtaa: `dtaa` is not a declared parameter
 --> job.yaml
  = help: did you mean `data`?

error: --set day=tomorrow: `params.day` must be a date (YYYY-MM-DD)
 --> job.yaml
  = help: a --set value must have the same type as the declared value

error: --set flag=yes: `params.flag` must be true or false
 --> job.yaml
  = help: a --set value must have the same type as the declared value

error: --set n=many: `params.n` must be an integer
 --> job.yaml
  = help: a --set value must have the same type as the declared value

=== undeclared parameter in a string and in SQL
version: 1
name: small
params: {data: d, as_of: 2026-01-01}
tables: {rows: $dat/rows.parquet, more: "${data"}
prepare: |
  SELECT '$not_one', a -- $nor_this
  FROM rows
  WHERE at < $as_off AND b = ${data}
>>>
error: `$dat` is not a declared parameter
 --> job.yaml:4:16
  |
4 | tables: {rows: $dat/rows.parquet, more: "${data"}
  |                ^^^^^^^^^^^^^^^^^
  = help: did you mean `data`?

error: `${` must be followed by a name and `}` in `${data`
 --> job.yaml:4:41
  |
4 | tables: {rows: $dat/rows.parquet, more: "${data"}
  |                                         ^^^^^^^^
  = help: write `${name}`, or `$${` for a literal `${`

error: `$as_off` is not a declared parameter
 --> job.yaml:8:14
  |
8 |   WHERE at < $as_off AND b = ${data}
  |              ^^^^^^^
  = help: did you mean `as_of`?

error: `${data}` is not valid in SQL
 --> job.yaml:8:30
  |
8 |   WHERE at < $as_off AND b = ${data}
  |                              ^^^^^^
  = help: write `$data` in SQL; the value is bound as a parameter, not substituted as text

=== tables
version: 1
name: small
tables:
  prepared: a.parquet
  Rows: b.parquet
  one: {path: c.txt, format: jsonl}
  two: d.json
  three: {path: e.parquet, csv: {delimiter: ";"}}
  four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  five: {sql: SELECT 1}
  six: {}
  seven: s3://me:secret@bucket/x.parquet
  eight: ""
>>>
error: `prepared` is a reserved table name
 --> job.yaml:4:3
  |
4 |   prepared: a.parquet
  |   ^^^^^^^^
  = help: choose another name

error: `Rows` is not a valid table name
 --> job.yaml:5:3
  |
5 |   Rows: b.parquet
  |   ^^^^
  = help: use lower-case letters, digits and underscores, not starting with a digit: SQL reads unquoted names in lower case

error: `csv` options do not apply to a `.parquet` file
 --> job.yaml:8:17
  |
8 |   three: {path: e.parquet, csv: {delimiter: ";"}}
  |                 ^^^^^^^^^
  = help: remove `csv` and `format`

error: unknown key `sep`
 --> job.yaml:9:29
  |
9 |   four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  |                             ^^^
  = help: write `delimiter`

error: `tables.four.csv.header` must be true or false, found the string `yes`
 --> job.yaml:9:47
  |
9 |   four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  |                                               ^^^
  = help: `yes` is a string in YAML 1.2: write `true`

error: `::` is not a valid delimiter
 --> job.yaml:9:63
  |
9 |   four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  |                                                               ^^^^
  = help: use one ASCII character other than a quote or a line break; write a tab as "\t"

error: unknown type `string`
 --> job.yaml:9:82
  |
9 |   four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  |                                                                                  ^^^^^^
  = help: write `utf8`

error: `int32` is not supported yet
 --> job.yaml:9:93
  |
9 |   four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  |                                                                                             ^^^^^

error: `tables.four.schema.c` cannot be `strange`
 --> job.yaml:9:103
  |
9 |   four: {path: f.csv, csv: {sep: ";", header: yes, delimiter: "::"}, schema: {a: string, b: int32, c: strange}}
  |                                                                                                       ^^^^^^^
  = help: expected one of: int64, float64, utf8, bool, date, timestamp, vector, binary

error: `tables.six.path` is missing
  --> job.yaml:11:8
   |
11 |   six: {}
   |        ^
   = help: set a file, directory or glob pattern relative to the job file, or define a view with `sql`

error: the URL contains credentials
  --> job.yaml:12:10
   |
12 |   seven: s3://me:secret@bucket/x.parquet
   |          ^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^^
   = help: the operator configures credentials per URL prefix; do not put them in a job file

error: `tables.eight` is empty
  --> job.yaml:13:10
   |
13 |   eight: ""
   |          ^^

=== table override of an unknown table
--- table row=x.parquet
...
seed: 1
>>>
error: --table row: the job has no table `row`
 --> job.yaml
  = help: did you mean `rows`?

=== columns
...
columns:
  label: y
  weight: w
  offset: w
  user: u
  key: [a, a]
  ignore: []
  time: 5
>>>
error: unknown key `label`
 --> job.yaml:5:3
  |
5 |   label: y
  |   ^^^^^
  = help: write `target`

error: `w` cannot be both weight and offset
 --> job.yaml:7:11
  |
7 |   offset: w
  |           ^

error: `a` is listed twice
 --> job.yaml:9:12
  |
9 |   key: [a, a]
  |            ^

error: `columns.ignore` is empty
  --> job.yaml:10:11
   |
10 |   ignore: []
   |           ^
   = help: list at least one, or remove the key

error: `columns.time` must be a string, found the number 5
  --> job.yaml:11:9
   |
11 |   time: 5
   |         ^
   = help: quote it: "5"

=== target twice
...
columns: {target: y}
train: {algorithm: linear_regression, target: z}
>>>
error: `train.target` and `columns.target` (line 4) both set the target
 --> job.yaml:5:47
  |
5 | train: {algorithm: linear_regression, target: z}
  |                                               ^
  = help: keep one of them

=== checks
...
checks:
  - {not_null: [a], range: {columns: a, min: 0}}
  - {severity: warn}
  - {range: {columns: a}}
  - {range: {columns: a, min: 2, max: 1}}
  - {range: [a]}
  - {row_count: {min: -1}}
  - {null_fraction: {columns: a, max: 1.5}}
  - {sql: DELETE FROM a, max: 0}
  - {unique: [a], table: rows}
  - {not_null: [a], severity: error}
  - {not_null: [a], name: twice}
  - {not_null: [b], name: twice}
  - {not_null: {column: a}}
>>>
error: `checks[0]` has two kinds of check, `not_null` and `range`
 --> job.yaml:5:5
  |
5 |   - {not_null: [a], range: {columns: a, min: 0}}
  |     ^
  = help: write two checks

error: `checks[1]` does not specify a kind of check
 --> job.yaml:6:5
  |
6 |   - {severity: warn}
  |     ^
  = help: one of: not_null, null_fraction, range, in_set, regex, length, unique, foreign_key, row_count, freshness, sql, no_look_ahead

error: the check requires at least one bound
 --> job.yaml:7:13
  |
7 |   - {range: {columns: a}}
  |             ^
  = help: set `min`, `max` or both

error: `min` is greater than `max`
 --> job.yaml:8:31
  |
8 |   - {range: {columns: a, min: 2, max: 1}}
  |                               ^
  = help: swap the two values

error: the check requires at least one bound
 --> job.yaml:9:13
  |
9 |   - {range: [a]}
  |             ^
  = help: set `min`, `max` or both

error: `checks[5].row_count.min` must be an integer from 0 to 18446744073709551615, found the number -1
  --> job.yaml:10:23
   |
10 |   - {row_count: {min: -1}}
   |                       ^^

error: `checks[6].null_fraction.max` must be a number from 0 to 1, found the number 1.5
  --> job.yaml:11:39
   |
11 |   - {null_fraction: {columns: a, max: 1.5}}
   |                                       ^^^

error: `min` and `max` cannot be used with a condition
  --> job.yaml:12:11
   |
12 |   - {sql: DELETE FROM a, max: 0}
   |           ^^^^^^^^^^^^^
   = help: bounds require a query that returns a single value: `sql: SELECT count(*) …`

error: `checks[9].severity` cannot be `error`
  --> job.yaml:14:31
   |
14 |   - {not_null: [a], severity: error}
   |                               ^^^^^
   = help: expected one of: fail, warn

error: duplicate check name `twice`; it is first used on line 15
  --> job.yaml:16:27
   |
16 |   - {not_null: [b], name: twice}
   |                           ^^^^^
   = help: give each check a unique name

=== checks of values
...
checks:
  - {in_set: {columns: a}}
  - {in_set: [a, b]}
  - {regex: {columns: a, pattern: "[a-"}}
  - {length: {columns: a, min: 5, max: 2}}
  - {null_fraction: {columns: a}}
  - {regexp: {columns: a, pattern: x}}
  - {not_null: a, table: nowhere}
>>>
error: `checks[0].in_set` requires `values`
 --> job.yaml:5:14
  |
5 |   - {in_set: {columns: a}}
  |              ^
  = help: write `in_set: {columns: …, values: …}`, with a list of values

error: `checks[1].in_set` requires `values`
 --> job.yaml:6:14
  |
6 |   - {in_set: [a, b]}
  |              ^
  = help: write `in_set: {columns: …, values: …}`, with a list of values

error: `min` is greater than `max`
 --> job.yaml:8:32
  |
8 |   - {length: {columns: a, min: 5, max: 2}}
  |                                ^
  = help: swap the two values

error: `checks[4].null_fraction` requires `max`
 --> job.yaml:9:21
  |
9 |   - {null_fraction: {columns: a}}
  |                     ^
  = help: write `null_fraction: {columns: …, max: …}`, with a number from 0 to 1

error: unknown key `regexp`
  --> job.yaml:10:6
   |
10 |   - {regexp: {columns: a, pattern: x}}
   |      ^^^^^^
   = help: did you mean `regex`?

=== checks as a map
...
checks: {not_null: [a]}
>>>
error: `checks` must be a list of checks, found a map
 --> job.yaml:4:9
  |
4 | checks: {not_null: [a]}
  |         ^
  = help: start each with a dash: `- {not_null: [column]}`

=== cut expression
...
checks:
  - {not_null: a, where: round(b, 2) > 1}
features:
  - sql: {log_a: log(10, a), b: a + 1}
>>>
error: `2) > 1` looks like the rest of a value that was cut at a comma
 --> job.yaml:5:35
  |
5 |   - {not_null: a, where: round(b, 2) > 1}
  |                                   ^^^^^^
  = help: quote the whole expression: where: "round(b, 2) > 1"

error: `a)` looks like the rest of a value that was cut at a comma
 --> job.yaml:7:26
  |
7 |   - sql: {log_a: log(10, a), b: a + 1}
  |                          ^^
  = help: quote the whole expression: log_a: "log(10, a)"

=== split by folds and validation
...
split: {folds: 5, validation: 0.1}
train: {algorithm: linear_regression, target: y}
>>>
error: `folds` and `validation` cannot be used together
 --> job.yaml:4:31
  |
4 | split: {folds: 5, validation: 0.1}
  |                               ^^^
  = help: remove `validation`: each fold validates a model that is trained on the other folds

=== split by time
...
split: {by: time, test: {from: 2026-09-01}}
>>>
error: `split.test` must be a single value, found a map
 --> job.yaml:4:25
  |
4 | split: {by: time, test: {from: 2026-09-01}}
  |                         ^

=== split by time without a time
...
split: {by: time, test: 30d}
>>>
error: `split.column` is missing
 --> job.yaml:4:8
  |
4 | split: {by: time, test: 30d}
  |        ^
  = help: set the prepared column that holds each row's time, either here or as `columns: {time: …}`

=== split by time with folds and no test
...
columns: {time: at}
split: {by: time, folds: 5, gap: 3 days}
>>>
error: `split.gap` must be a duration, found the string `3 days`
 --> job.yaml:5:34
  |
5 | split: {by: time, folds: 5, gap: 3 days}
  |                                  ^^^^^^
  = help: write `30d`, `12h` or `2w`

=== split by tables that are not there
...
split: {by: tables, train: rows, test: row}
>>>
error: unknown table `row`
 --> job.yaml:4:40
  |
4 | split: {by: tables, train: rows, test: row}
  |                                        ^^^
  = help: did you mean `rows`?

=== split by group without one
...
split: {by: group, test: 0.2}
>>>
error: `split.column` is missing
 --> job.yaml:4:8
  |
4 | split: {by: group, test: 0.2}
  |        ^
  = help: set the prepared column that identifies each row's group: `column: customer_id`

=== split by something else
...
split: {by: randm}
>>>
error: `split.by` cannot be `randm`
 --> job.yaml:4:13
  |
4 | split: {by: randm}
  |             ^^^^^
  = help: did you mean `random`?

=== split with other names and sizes
...
split: {by: random, test_size: 0.2, random_state: 1, validation: 20}
>>>
error: unknown key `test_size`
 --> job.yaml:4:21
  |
4 | split: {by: random, test_size: 0.2, random_state: 1, validation: 20}
  |                     ^^^^^^^^^
  = help: write `test`: a fraction of all rows

error: unknown key `random_state`
 --> job.yaml:4:37
  |
4 | split: {by: random, test_size: 0.2, random_state: 1, validation: 20}
  |                                     ^^^^^^^^^^^^
  = help: write `seed`

error: `split.validation` is 20; it must be a fraction of all rows, 0 ≤ f < 1
 --> job.yaml:4:66
  |
4 | split: {by: random, test_size: 0.2, random_state: 1, validation: 20}
  |                                                                  ^^
  = help: 20 percent is 0.2

=== split leaves nothing
...
split: {by: random, test: 0.6, validation: 0.4}
>>>
error: test 0.6 and validation 0.4 leave no rows for training
 --> job.yaml:4:8
  |
4 | split: {by: random, test: 0.6, validation: 0.4}
  |        ^
  = help: their sum must be less than 1

=== split by column
...
split: {by: column, column: part, test: train}
>>>
error: two splits have the same value: train, validation, train
 --> job.yaml:4:8
  |
4 | split: {by: column, column: part, test: train}
  |        ^
  = help: train, validation and test need different values

=== features
...
features:
  - standardize
  - {standardise: "*"}
  - StandardScaler: {}
  - woe: {columns: a}
  - {impute: {columns: a, strategy: mode}}
  - {impute: {columns: a, strategy: constant}}
  - {impute: {columns: a, fill_value: 0}}
  - {impute: {columns: a, strategy: median, fill_value: 1}}
  - {one_hot: {columns: a, drop_first: true, unknown: ignore}}
  - {hash: {columns: a, n_features: 8}}
  - {hash: [a]}
  - {hash: {columns: a, size: 0}}
  - {date_parts: [at]}
  - {date_parts: {columns: at, parts: [hour, weekday, quarter]}}
  - {drop: ["*_a"]}
  - {drop: [-a]}
  - {rename: {a: c, b: c}}
  - {sql: {}}
  - {sql: a + 1}
  - {id: one, keep: a}
  - {id: one, keep: b}
  - {id: "a b", keep: b}
  - {keep: b, drop: c}
  - {id: two}
  - {min_max: {feature_range: [1, 0], columns: a}}
  - {bucketize: {columns: a, edges: [3, 1]}}
  - {robust: {columns: a, quantile_range: [25, 75]}}
  - {robust: {columns: a, quantiles: [25, 75]}}
  - {ordinal: {columns: a, order: [low, low]}}
>>>
error: `features[0]` must be a map with one step, found the string `standardize`
 --> job.yaml:5:5
  |
5 |   - standardize
  |     ^^^^^^^^^^^
  = help: write `- standardize: "*"`, or name the columns

error: `features[2].standardize` requires `columns`
 --> job.yaml:7:21
  |
7 |   - StandardScaler: {}
  |                     ^
  = help: write `standardize: {columns: …}`, with column names or patterns: `*`, `prefix_*`, and `-name` to exclude a column

error: `features[4].impute.strategy` cannot be `mode`
 --> job.yaml:9:37
  |
9 |   - {impute: {columns: a, strategy: mode}}
  |                                     ^^^^
  = help: expected one of: mean, median, most_frequent, constant

error: `strategy: constant` requires a fill value
  --> job.yaml:10:14
   |
10 |   - {impute: {columns: a, strategy: constant}}
   |              ^
   = help: set `fill_value`

error: `fill_value` applies only to `strategy: constant`
  --> job.yaml:11:39
   |
11 |   - {impute: {columns: a, fill_value: 0}}
   |                                       ^
   = help: set `strategy: constant`, or remove `fill_value`

error: `fill_value` applies only to `strategy: constant`
  --> job.yaml:12:57
   |
12 |   - {impute: {columns: a, strategy: median, fill_value: 1}}
   |                                                         ^
   = help: set `strategy: constant`, or remove `fill_value`

error: `one_hot` has no key `drop_first`
  --> job.yaml:13:28
   |
13 |   - {one_hot: {columns: a, drop_first: true, unknown: ignore}}
   |                            ^^^^^^^^^^
   = help: write `drop: first`

error: `features[8].one_hot.unknown` cannot be `ignore`
  --> job.yaml:13:55
   |
13 |   - {one_hot: {columns: a, drop_first: true, unknown: ignore}}
   |                                                       ^^^^^^
   = help: expected one of: zero, error

error: `features[10].hash` requires `size`
  --> job.yaml:15:12
   |
15 |   - {hash: [a]}
   |            ^
   = help: write `hash: {columns: …, size: …}`, with an integer from 1 to 16777216

error: `features[11].hash.size` must be an integer from 1 to 16777216, found the number 0
  --> job.yaml:16:31
   |
16 |   - {hash: {columns: a, size: 0}}
   |                               ^

error: `features[12].date_parts` requires `parts`
  --> job.yaml:17:18
   |
17 |   - {date_parts: [at]}
   |                  ^
   = help: write `date_parts: {columns: …, parts: …}`, with any of year, month, day, hour, minute, day_of_week, day_of_year, is_weekend, week, quarter

error: `features[13].date_parts.parts[1]` cannot be `weekday`
  --> job.yaml:18:46
   |
18 |   - {date_parts: {columns: at, parts: [hour, weekday, quarter]}}
   |                                              ^^^^^^^
   = help: expected one of: year, month, day, hour, minute, day_of_week, day_of_year, is_weekend, week, quarter

error: `*_a` is not a valid column pattern
  --> job.yaml:19:13
   |
19 |   - {drop: ["*_a"]}
   |             ^^^^^
   = help: use a name, "*", "prefix_*" or "-name"; a wildcard is allowed only at the end

error: two columns would be named `c`
  --> job.yaml:21:24
   |
21 |   - {rename: {a: c, b: c}}
   |                        ^

error: `features[17].sql` is empty
  --> job.yaml:22:11
   |
22 |   - {sql: {}}
   |           ^

error: `features[18].sql` must be a map (`name: value`), found the string `a + 1`
  --> job.yaml:23:11
   |
23 |   - {sql: a + 1}
   |           ^^^^^

error: duplicate step id `one`; it is first used on line 24
  --> job.yaml:25:10
   |
25 |   - {id: one, keep: b}
   |          ^^^
   = help: give each step a unique id

error: `a b` is not a valid step id
  --> job.yaml:26:10
   |
26 |   - {id: "a b", keep: b}
   |          ^^^^^
   = help: use letters, digits and underscores

error: `features[22]` has two steps, `keep` and `drop`
  --> job.yaml:27:5
   |
27 |   - {keep: b, drop: c}
   |     ^
   = help: make each step a separate list item, with its own dash

error: `features[23]` has no step
  --> job.yaml:28:5
   |
28 |   - {id: two}
   |     ^
   = help: one of: sql, python, impute, standardize, min_max, max_abs, robust, quantile_transform, power, normalize, binarize, bucketize, quantile_bins, one_hot, ordinal, index_to_string, categorize, count_encode, target_encode, woe, hash, multi_hot, count_words, tf_idf, hash_words, word2vec, embed_text, embed_image, sparse_vector, date_parts, cyclical, interaction, polynomial, pca, select, drop, keep, rename

error: `range` must be two numbers in increasing order
  --> job.yaml:29:31
   |
29 |   - {min_max: {feature_range: [1, 0], columns: a}}
   |                               ^
   = help: for example `range: [-1, 1]`

error: `edges` must be a list of strictly increasing numbers
  --> job.yaml:30:37
   |
30 |   - {bucketize: {columns: a, edges: [3, 1]}}
   |                                     ^
   = help: for example `edges: [18, 65]` for three bins

error: `robust` has no key `quantile_range`
  --> job.yaml:31:27
   |
31 |   - {robust: {columns: a, quantile_range: [25, 75]}}
   |                           ^^^^^^^^^^^^^^
   = help: write `quantiles: [0.25, 0.75]`, as fractions instead of percentages

error: `quantiles` must be two numbers from 0 to 1 in increasing order
  --> job.yaml:32:38
   |
32 |   - {robust: {columns: a, quantiles: [25, 75]}}
   |                                      ^
   = help: for example `quantiles: [0.1, 0.9]`

error: `order` must be a list of distinct categories, or `frequency`
  --> job.yaml:33:35
   |
33 |   - {ordinal: {columns: a, order: [low, low]}}
   |                                   ^
   = help: for example `order: [low, middle, high]`

=== features of another model
...
features: {from: card-fraud@3}
>>>
error: `features: {from: …}` is not supported yet
 --> job.yaml:4:12
  |
4 | features: {from: card-fraud@3}
  |            ^^^^
  = help: write the steps as a list

=== train with other tools' names
...
columns: {target: y}
train:
  algorithm: logistic_regression
  C: 1
  regParam: 0.1
  max_iter: 100
  n_estimators: 10
  numTrees: 10
  labelCol: y
  featuresCol: x
  random_state: 3
  warm_start: a@1
  early_stopping: {rounds: 3}
  l2: .inf
>>>
error: `C` is not a parameter of `logistic_regression`
 --> job.yaml:7:3
  |
7 |   C: 1
  |   ^
  = help: Sheaf averages the loss over the rows, so with n training rows `C=c` corresponds to `l2: 1/(c·n)` (or `l1: 1/(c·n)` for an L1 penalty)

error: `regParam` is not a parameter of `logistic_regression`
 --> job.yaml:8:3
  |
8 |   regParam: 0.1
  |   ^^^^^^^^
  = help: `regParam=r` with `elasticNetParam=a` corresponds to `l1: r·a` and `l2: r·(1−a)`; for linear regression use `l2: r·(1−a)/s`, where s is the target's standard deviation

error: `n_estimators` is not a parameter of `logistic_regression`
  --> job.yaml:10:3
   |
10 |   n_estimators: 10
   |   ^^^^^^^^^^^^
   = help: linear models have no trees; tree learners call this parameter `trees`

error: `numTrees` is not a parameter of `logistic_regression`
  --> job.yaml:11:3
   |
11 |   numTrees: 10
   |   ^^^^^^^^
   = help: linear models have no trees; tree learners call this parameter `trees`

error: `labelCol` is not a parameter of `logistic_regression`
  --> job.yaml:12:3
   |
12 |   labelCol: y
   |   ^^^^^^^^
   = help: name the column in `columns.target`

error: `featuresCol` is not a parameter of `logistic_regression`
  --> job.yaml:13:3
   |
13 |   featuresCol: x
   |   ^^^^^^^^^^^
   = help: remove it: the features are the output of the `features` section

error: `random_state` is not a parameter of `logistic_regression`
  --> job.yaml:14:3
   |
14 |   random_state: 3
   |   ^^^^^^^^^^^^
   = help: use `seed` at the top level of the job file

error: `warm_start` of `logistic_regression` is not supported yet
  --> job.yaml:15:3
   |
15 |   warm_start: a@1
   |   ^^^^^^^^^^
   = help: run `sheaf algorithms logistic_regression` to list the supported parameters

error: `early_stopping` of `logistic_regression` is not supported yet
  --> job.yaml:16:3
   |
16 |   early_stopping: {rounds: 3}
   |   ^^^^^^^^^^^^^^
   = help: run `sheaf algorithms logistic_regression` to list the supported parameters

error: `train.l2` must be a string, a boolean or a finite 64-bit number, found the number inf
  --> job.yaml:17:7
   |
17 |   l2: .inf
   |       ^^^^

=== train without algorithm
...
train: {l2: 1, target: y}
>>>
error: `train.algorithm` is missing
 --> job.yaml:4:8
  |
4 | train: {l2: 1, target: y}
  |        ^
  = help: one of: aft, als, auto, bisecting_kmeans, cox, decision_tree, extra_trees, factorization_machine, fp_growth, gaussian_mixture, generalized_linear_model, gradient_boosting, huber_regression, isolation_forest, isotonic_regression, keras, kmeans, lda, linear_regression, linear_svm, logistic_regression, mlp, naive_bayes, one_vs_rest, power_iteration_clustering, prefix_span, quantile_regression, random_forest, torch

=== train with an unknown algorithm
...
train: {algorithm: LogisticRegression, target: y}
>>>
no error

=== train with an algorithm to come
...
train: {algorithm: kmeans, target: y}
>>>
error: `train.k`: the number of clusters is required
 --> job.yaml:4:8
  |
4 | train: {algorithm: kmeans, target: y}
  |        ^
  = help: for example, use `kmeans` with `k: 5`

=== trees with other tools' names
...
columns: {target: y}
train:
  algorithm: gradient_boosting
  objective: binary
  num_leaves: 31
  n_estimators: 10
  trees: 0
>>>
error: `train.trees`: 0 is not an integer from 1 to 100000
 --> job.yaml:9:17
  |
9 |   n_estimators: 10
  |                 ^^

=== trees without an objective
...
columns: {target: y}
train: {algorithm: gradient_boosting, trees: 5}
>>>
error: `train.objective`: either `task` (regression, binary, multiclass, ranking) or `objective` (squared_error, binary, multiclass, absolute, huber, quantile, poisson, tweedie, gamma, lambdarank, map) is required
 --> job.yaml:5:8
  |
5 | train: {algorithm: gradient_boosting, trees: 5}
  |        ^
  = help: the task is not inferred from the target

=== train without a target
...
train: {algorithm: linear_regression}
>>>
error: `linear_regression` needs a target
 --> job.yaml:4:1
  |
4 | train: {algorithm: linear_regression}
  | ^^^^^
  = help: set the target column: `columns: {target: …}`

=== evaluate
...
split: {by: random, test: 0.2}
train: {algorithm: logistic_regression, target: y}
evaluate:
  metrics: [roc_auc, auc_ovo, auk, f1_score(average=macro)]
  threshold: {maximize: f1}
  limits:
    test.auc: 0.8
    auc: {min: 0.8}
    tset.auc: {min: 0.8}
    test.auc[country]: {min: 0.5}
    test.pr_auc: {min: 0.5, not_below: production}
    test.f1: {}
    test.log_loss: {min: 1, max: 0}
>>>
error: `auc_ovo` is not supported yet
 --> job.yaml:7:22
  |
7 |   metrics: [roc_auc, auc_ovo, auk, f1_score(average=macro)]
  |                      ^^^^^^^

error: unknown metric `auk`
 --> job.yaml:7:31
  |
7 |   metrics: [roc_auc, auc_ovo, auk, f1_score(average=macro)]
  |                               ^^^
  = help: did you mean `auc`?

error: unknown metric `f1_score(average=macro)`
 --> job.yaml:7:36
  |
7 |   metrics: [roc_auc, auc_ovo, auk, f1_score(average=macro)]
  |                                    ^^^^^^^^^^^^^^^^^^^^^^^
  = help: write `f1` for binary classification, or for multiclass one of: f1_macro, f1_micro, f1_weighted

error: `evaluate.limits.test.auc` must be a map with `min`, `max` or both, found the number 0.8
  --> job.yaml:10:15
   |
10 |     test.auc: 0.8
   |               ^^^
   = help: write `test.auc: {min: 0.8}`, or `max`

error: `auc` must have the form SPLIT.METRIC
  --> job.yaml:11:5
   |
11 |     auc: {min: 0.8}
   |     ^^^
   = help: write `test.auc`

error: `tset` is not a data split
  --> job.yaml:12:5
   |
12 |     tset.auc: {min: 0.8}
   |     ^^^^^^^^
   = help: did you mean `test`?

error: `evaluate.limits.test.f1` has no bound
  --> job.yaml:15:14
   |
15 |     test.f1: {}
   |              ^
   = help: set `min`, `max` or both

error: `evaluate.limits.test.log_loss`: min 1 is greater than max 0
  --> job.yaml:16:20
   |
16 |     test.log_loss: {min: 1, max: 0}
   |                    ^

=== limit on a segment without rows
...
split: {by: random, test: 0.2}
train: {algorithm: logistic_regression, target: y}
evaluate:
  limits:
    validation.auc: {min: 0.5}
>>>
error: the limit on `validation.auc` has no rows to evaluate: `split` assigns no rows to validation
 --> job.yaml:8:21
  |
8 |     validation.auc: {min: 0.5}
  |                     ^
  = help: assign rows to the split, as in `split: {by: random, validation: 0.2}`

=== segments that are not measured
...
split: {by: random, test: 0.2}
train: {algorithm: logistic_regression, target: y}
evaluate:
  segments: [tset, train]
  limits:
    test.auc: {min: 0.5}
>>>
error: `tset` is not a data split
 --> job.yaml:7:14
  |
7 |   segments: [tset, train]
  |              ^^^^
  = help: did you mean `test`?

error: the limit on `test.auc` cannot be checked, because `segments` excludes `test`
 --> job.yaml:9:15
  |
9 |     test.auc: {min: 0.5}
  |               ^
  = help: add `test` to `evaluate.segments`

=== evaluate, split and publish without train
...
split: {by: random, test: 0.2}
evaluate: {metrics: auc}
publish: {model: m}
>>>
error: `split` has no effect without `train`
 --> job.yaml:4:1
  |
4 | split: {by: random, test: 0.2}
  | ^^^^^
  = help: add `train` or `write: {features: DIR}`, or remove the section

error: `evaluate` requires `train`
 --> job.yaml:5:1
  |
5 | evaluate: {metrics: auc}
  | ^^^^^^^^
  = help: add `train`, or remove the section

error: `publish` without `train` is not supported yet
 --> job.yaml:6:1
  |
6 | publish: {model: m}
  | ^^^^^^^
  = help: add `train`, or remove `publish`

=== publish
...
train: {algorithm: linear_regression, target: y}
publish: {model: ../up, alias: 12, stage: x, description: good}
>>>
error: `../up` is not a valid registry name
 --> job.yaml:5:18
  |
5 | publish: {model: ../up, alias: 12, stage: x, description: good}
  |                  ^^^^^
  = help: use up to 100 characters from a-z, 0-9, `.`, `_` and `-`, starting with a letter or digit

error: `publish.alias` must be a string, found the number 12
 --> job.yaml:5:32
  |
5 | publish: {model: ../up, alias: 12, stage: x, description: good}
  |                                ^^
  = help: quote it: "12"

error: unknown key `stage`
 --> job.yaml:5:36
  |
5 | publish: {model: ../up, alias: 12, stage: x, description: good}
  |                                    ^^^^^
  = help: write `alias`

error: `description` is not supported yet
 --> job.yaml:5:46
  |
5 | publish: {model: ../up, alias: 12, stage: x, description: good}
  |                                              ^^^^^^^^^^^

=== exports
...
train: {algorithm: linear_regression, target: y}
publish: {export: [onnx, pmml]}
>>>
error: `pmml` is not supported yet
 --> job.yaml:5:26
  |
5 | publish: {export: [onnx, pmml]}
  |                          ^^^^

=== alias that is a version
...
train: {algorithm: linear_regression, target: y}
publish: {alias: "12"}
>>>
error: the alias `12` would be mistaken for a version number
 --> job.yaml:5:18
  |
5 | publish: {alias: "12"}
  |                  ^^^^
  = help: an alias may not be a number

=== alias latest
...
train: {algorithm: linear_regression, target: y}
publish: {alias: latest}
>>>
error: `latest` always points to the newest version
 --> job.yaml:5:18
  |
5 | publish: {alias: latest}
  |                  ^^^^^^
  = help: choose another alias, as in `candidate`

=== positive without target, and empty or null names
...
columns: {positive: 1}
>>>
error: `columns.positive` requires a target
 --> job.yaml:4:21
  |
4 | columns: {positive: 1}
  |                     ^
  = help: set the target column: `columns: {target: …}`

=== null in a list of names
...
columns: {key: [a, ~], categorical: []}
>>>
error: `columns.key[1]` must be a string, found nothing
 --> job.yaml:4:20
  |
4 | columns: {key: [a, ~], categorical: []}
  |                    ^

error: `columns.categorical` is empty
 --> job.yaml:4:37
  |
4 | columns: {key: [a, ~], categorical: []}
  |                                     ^
  = help: list at least one, or remove the key

=== unclosed list
...
columns: {key: [a, b}
>>>
error: not valid YAML: while parsing a flow sequence, expected ',' or ']'
 --> job.yaml:4:21
  |
4 | columns: {key: [a, b}
  |                     ^
  = help: a `{` or `[` is not closed, or a comma is missing

=== parameters that the learner refuses
...
train:
  algorithm: logistic_regression
  target: y
  l2: -1
  l1: much
  max_iterations: 0
  class_weight: {"1": 0}
  solver: adam
  toleranse: 0.1
  banana: 1
  epochs: 3
>>>
error: `train.l2`: -1 is not a number at or above 0
 --> job.yaml:7:7
  |
7 |   l2: -1
  |       ^^

error: `train.l1`: "much" is not a number at or above 0
 --> job.yaml:8:7
  |
8 |   l1: much
  |       ^^^^

error: `train.max_iterations`: 0 is not an integer of at least 1
 --> job.yaml:9:19
  |
9 |   max_iterations: 0
  |                   ^

error: `train.class_weight`: 0 is not a number above 0
  --> job.yaml:10:17
   |
10 |   class_weight: {"1": 0}
   |                 ^

error: `train.solver`: "adam" is not one of auto, newton, lbfgs
  --> job.yaml:11:11
   |
11 |   solver: adam
   |           ^^^^

error: `toleranse` is not a parameter of `logistic_regression`
  --> job.yaml:12:3
   |
12 |   toleranse: 0.1
   |   ^^^^^^^^^
   = help: did you mean `tolerance`?

error: `banana` is not a parameter of `logistic_regression`
  --> job.yaml:13:3
   |
13 |   banana: 1
   |   ^^^^^^
   = help: expected one of: l1, l2, fit_intercept, standardization, class_weight, task, solver, max_iterations, tolerance, summary

error: `epochs` is not a parameter of `logistic_regression`
  --> job.yaml:14:3
   |
14 |   epochs: 3
   |   ^^^^^^
   = help: use `max_iterations`; each iteration reads all rows

=== averages over classes are named
...
split: {by: random, test: 0.2}
train: {algorithm: random_forest, task: multiclass, target: y}
evaluate: {metrics: [f1, accuracy], limits: {test.auc: {min: 0.9}}}
>>>
error: metric `f1` does not apply to `random_forest`
 --> job.yaml:6:22
  |
6 | evaluate: {metrics: [f1, accuracy], limits: {test.auc: {min: 0.9}}}
  |                      ^^
  = help: available metrics: f1_macro, f1_micro, f1_weighted

error: metric `auc` does not apply to `random_forest`
 --> job.yaml:6:56
  |
6 | evaluate: {metrics: [f1, accuracy], limits: {test.auc: {min: 0.9}}}
  |                                                        ^
  = help: available metrics: auc_ovr, auc_ovr_weighted

=== metrics of another task
...
split: {by: random, test: 0.2}
train: {algorithm: linear_regression, target: y}
evaluate: {metrics: [rmse, auc], limits: {test.log_loss: {max: 1}}}
>>>
error: metric `auc` does not apply to `linear_regression`
 --> job.yaml:6:28
  |
6 | evaluate: {metrics: [rmse, auc], limits: {test.log_loss: {max: 1}}}
  |                            ^^^
  = help: available metrics: rmse, mae, r2, mse, wape, mape, rmsle, poisson_deviance, gamma_deviance, tweedie_deviance, tweedie_deviance@1.1, tweedie_deviance@1.2, tweedie_deviance@1.3, tweedie_deviance@1.4, tweedie_deviance@1.5, tweedie_deviance@1.6, tweedie_deviance@1.7, tweedie_deviance@1.8, tweedie_deviance@1.9, quantile_loss@1, quantile_loss@5, quantile_loss@10, quantile_loss@20, quantile_loss@25, quantile_loss@50, quantile_loss@75, quantile_loss@80, quantile_loss@90, quantile_loss@95, quantile_loss@99, interval_coverage, interval_width, interval_score

error: metric `log_loss` does not apply to `linear_regression`
 --> job.yaml:6:58
  |
6 | evaluate: {metrics: [rmse, auc], limits: {test.log_loss: {max: 1}}}
  |                                                          ^
  = help: available metrics: rmse, mae, r2, mse, wape, mape, rmsle, poisson_deviance, gamma_deviance, tweedie_deviance, tweedie_deviance@1.1, tweedie_deviance@1.2, tweedie_deviance@1.3, tweedie_deviance@1.4, tweedie_deviance@1.5, tweedie_deviance@1.6, tweedie_deviance@1.7, tweedie_deviance@1.8, tweedie_deviance@1.9, quantile_loss@1, quantile_loss@5, quantile_loss@10, quantile_loss@20, quantile_loss@25, quantile_loss@50, quantile_loss@75, quantile_loss@80, quantile_loss@90, quantile_loss@95, quantile_loss@99, interval_coverage, interval_width, interval_score

=== views
version: 1
name: small
params: {day: 2026-01-02}
tables:
  rows: rows.parquet
  both: {path: a.parquet, sql: SELECT 1}
  typed: {sql: SELECT 1, schema: {a: int64}}
  empty: {sql: ""}
  cut: {sql: SELECT a, b, c FROM rows}
  bound: {sql: "SELECT * FROM rows WHERE at < $dya"}
  view: {query: SELECT 1}
  parts: {path: parts/, partitions: [country]}
>>>
error: `path` cannot be used with `sql`, because a view has no files
 --> job.yaml:6:10
  |
6 |   both: {path: a.parquet, sql: SELECT 1}
  |          ^^^^
  = help: remove one of them: a table is either files or a SQL view

error: `schema` cannot be used with `sql`, because a view has no files
 --> job.yaml:7:26
  |
7 |   typed: {sql: SELECT 1, schema: {a: int64}}
  |                          ^^^^^^
  = help: remove one of them: a table is either files or a SQL view

error: `tables.empty.sql` is empty
 --> job.yaml:8:16
  |
8 |   empty: {sql: ""}
  |                ^^

error: `b` looks like the rest of a value that was cut at a comma
 --> job.yaml:9:24
  |
9 |   cut: {sql: SELECT a, b, c FROM rows}
  |                        ^
  = help: quote the whole expression: sql: "SELECT a, b, c FROM rows"

error: `$dya` is not a declared parameter
  --> job.yaml:10:47
   |
10 |   bound: {sql: "SELECT * FROM rows WHERE at < $dya"}
   |                                               ^^^^
   = help: did you mean `day`?

error: `query` requires a connection
  --> job.yaml:11:10
   |
11 |   view: {query: SELECT 1}
   |          ^^^^^
   = help: add `connection: NAME`, or write `sql` for a view and `path` for files

error: `partitions` is not supported yet
  --> job.yaml:12:25
   |
12 |   parts: {path: parts/, partitions: [country]}
   |                         ^^^^^^^^^^

=== predictions
...
train: {algorithm: linear_regression, target: y}
predict:
  form: rows
  tables: {row: new/}
  where: x > $limit
  keep: [a, a]
  output: out/
>>>
error: unknown key `form`
 --> job.yaml:6:3
  |
6 |   form: rows
  |   ^^^^
  = help: did you mean `from`?

error: `$limit` is not a declared parameter
 --> job.yaml:8:14
  |
8 |   where: x > $limit
  |              ^^^^^^
  = help: expected one of: now

error: `a` is listed twice
 --> job.yaml:9:13
  |
9 |   keep: [a, a]
  |             ^

error: unknown key `output`
  --> job.yaml:10:3
   |
10 |   output: out/
   |   ^^^^^^
   = help: write `to`

=== predictions of nothing
...
predict: {from: rowz, tables: {row: {sql: SELECT 1}}, to: out/}
>>>
error: `predict` requires a model
 --> job.yaml:4:1
  |
4 | predict: {from: rowz, tables: {row: {sql: SELECT 1}}, to: out/}
  | ^^^^^^^
  = help: add `train`, or name an existing model: `model: NAME@latest`

error: the job has no table `rowz`
 --> job.yaml:4:17
  |
4 | predict: {from: rowz, tables: {row: {sql: SELECT 1}}, to: out/}
  |                 ^^^^
  = help: did you mean `rows`?

error: the job has no table `row`
 --> job.yaml:4:37
  |
4 | predict: {from: rowz, tables: {row: {sql: SELECT 1}}, to: out/}
  |                                     ^
  = help: did you mean `rows`?

=== nothing to write
...
write: {}
>>>
error: `write` does not specify anything to write
 --> job.yaml:4:8
  |
4 | write: {}
  |        ^
  = help: write `prepared: DIR`, `features: DIR` or both

=== folders
version: 1
name: small
tables: {rows: data/, views: {sql: SELECT * FROM rows}}
train: {algorithm: linear_regression, target: y}
predict: {to: data/scored/}
write: {prepared: out/, features: out/matrix/}
>>>
error: `predict.to` is inside the directory of table `rows`, so the next run would read the output as input
 --> job.yaml:5:15
  |
5 | predict: {to: data/scored/}
  |               ^^^^^^^^^^^^
  = help: write to a directory that no table reads, or to the table itself with a `mode`

error: `write.features` and `write.prepared` are the same directory, or one is inside the other
 --> job.yaml:6:35
  |
6 | write: {prepared: out/, features: out/matrix/}
  |                                   ^^^^^^^^^^^
  = help: use a separate directory for each output

=== places to write
...
train: {algorithm: linear_regression, target: y}
predict: {to: "https://lake/out/"}
write: {prepared: "out/*/", features: 1}
>>>
error: cannot write to an HTTP URL
 --> job.yaml:5:15
  |
5 | predict: {to: "https://lake/out/"}
  |               ^^^^^^^^^^^^^^^^^^^
  = help: use a directory relative to the job file, or an object store URL such as `s3://bucket/scores/`

error: `out/*/` is a glob pattern, but the output must be a single directory
 --> job.yaml:6:19
  |
6 | write: {prepared: "out/*/", features: 1}
  |                   ^^^^^^^^

error: `write.features` must be a string, found the number 1
 --> job.yaml:6:39
  |
6 | write: {prepared: "out/*/", features: 1}
  |                                       ^
  = help: quote it: "1"

=== a model beside what makes one
version: 1
name: small
model: card-fraud@production
split: {by: random, test: 0.2}
features: [{standardize: "*"}]
train: {algorithm: linear_regression, target: y}
evaluate: {limits: {validation.auc: {min: 0.5}, test.auc: {min: 0.5}}}
publish: {alias: champion}
>>>
error: `split` cannot be used with `model`: an existing model is not changed, and all rows are `test` rows
 --> job.yaml:4:1
  |
4 | split: {by: random, test: 0.2}
  | ^^^^^
  = help: remove `split`, or remove `model`

error: `features` cannot be used with `model`: an existing model is not changed, and all rows are `test` rows
 --> job.yaml:5:1
  |
5 | features: [{standardize: "*"}]
  | ^^^^^^^^
  = help: remove `features`, or remove `model`

error: `train` cannot be used with `model`: an existing model is not changed, and all rows are `test` rows
 --> job.yaml:6:1
  |
6 | train: {algorithm: linear_regression, target: y}
  | ^^^^^
  = help: remove `train`, or remove `model`

error: the limit on `validation.auc` has no rows to evaluate: with `model`, all rows are `test` rows
 --> job.yaml:7:37
  |
7 | evaluate: {limits: {validation.auc: {min: 0.5}, test.auc: {min: 0.5}}}
  |                                     ^
  = help: write `test.auc`

error: `publish` cannot be used with `model`: an existing model is not changed, and all rows are `test` rows
 --> job.yaml:8:1
  |
8 | publish: {alias: champion}
  | ^^^^^^^
  = help: remove `publish`, or remove `model`

=== no model
...
model: card fraud@3
>>>
error: `card fraud@3` is not a valid model reference
 --> job.yaml:4:8
  |
4 | model: card fraud@3
  |        ^^^^^^^^^^^^
  = help: write NAME@VERSION, NAME@ALIAS or NAME@latest, as in `card-fraud@production`

=== set with paths that lead nowhere
--- set train.treees=5
--- set train.trees=many
--- set features.scale.columns=a
--- set checks[3].name=a
--- set name.first=a
--- set banana=1
version: 1
name: small
tables: {rows: rows.parquet}
features: [{standardize: a}]
checks: [{not_null: a}]
train: {algorithm: random_forest, task: binary, target: y}
>>>
error: --set checks[3].name: `checks` has no item [3]
 --> job.yaml
  = help: the number of items is 1, and indices start at [0]

error: --set features.scale.columns: `features` has no item named `scale`
 --> job.yaml
  = help: expected one of: standardize

error: --set name.first: `name` is the single value `small` and has no nested keys
 --> job.yaml
  = help: write --set name=VALUE

error: --set banana: `banana` is not a declared parameter
 --> job.yaml
  = help: the job declares no `params`

error: `treees` is not a parameter of `random_forest`
 --> job.yaml
  = help: did you mean `trees`?

error: `train.trees`: "many" is not an integer from 1 to 100000
 --> job.yaml

=== history of tables that say no time, or are not there
version: 1
name: small
tables:
  months: {path: months.csv, time: at}
  visits: visits.csv
history:
  rows: months
  by: id
  visits: {count: true}
  visitz: {count: true}
>>>
error: table `visits` has no `time` column that records when its rows became known
 --> job.yaml:9:3
  |
9 |   visits: {count: true}
  |   ^^^^^^
  = help: set the column: `tables: {visits: {path: …, time: COLUMN}}`

error: unknown table `visitz`
  --> job.yaml:10:3
   |
10 |   visitz: {count: true}
   |   ^^^^^^
   = help: did you mean `visits`?

=== history over no stretch of time
version: 1
name: small
tables: {months: {path: months.csv, time: at}}
history: {rows: months, by: id, windows: [7d, 1 month], months: {count: true}}
>>>
error: `1 month` is not a valid duration
 --> job.yaml:4:42
  |
4 | history: {rows: months, by: id, windows: [7d, 1 month], months: {count: true}}
  |                                          ^
  = help: write `30d`, `12h`, `15min`, `90s`, `2w` or `all`

=== history with a lag of nothing
version: 1
name: small
tables: {months: {path: months.csv, time: at}}
history: {rows: months, by: id, months: {lag: amount}}
>>>
error: `history.months.lag` must be a map from columns to lag durations, found the string `amount`
 --> job.yaml:4:47
  |
4 | history: {rows: months, by: id, months: {lag: amount}}
  |                                               ^^^^^^
  = help: write `lag: {units: [1d, 7d]}`

=== history without rows, and a function of another tool
version: 1
name: small
tables: {months: {path: months.csv, time: at}}
history: {by: id, months: {avg: amount}}
>>>
error: `history.rows` is missing
 --> job.yaml:4:1
  |
4 | history: {by: id, months: {avg: amount}}
  | ^^^^^^^
  = help: set the table to compute features for: `rows: customers`

=== history of nothing
version: 1
name: small
tables: {months: {path: months.csv, time: at}}
history: {rows: months, by: id, months: {where: amount > 0}}
>>>
error: no features are requested for table `months`
 --> job.yaml:4:33
  |
4 | history: {rows: months, by: id, months: {where: amount > 0}}
  |                                 ^^^^^^
  = help: add one of count, distinct, sum, mean, min, max, last, since, lag

=== stratified splits and checks between tables
version: 1
name: m
tables: {t: t.parquet, u: u.parquet}
columns: {key: id, group: shop}
checks:
  - {freshness: {column: at, within: soon}}
  - {freshness: at}
  - {foreign_key: id}
split: {by: stratified, test: 0.2, column: kind}
>>>
error: `within` is not a valid duration
 --> job.yaml:6:38
  |
6 |   - {freshness: {column: at, within: soon}}
  |                                      ^^^^
  = help: use a duration such as `2d`, `12h` or `30min`

error: `checks[1].freshness` requires `within`
 --> job.yaml:7:17
  |
7 |   - {freshness: at}
  |                 ^^
  = help: write `freshness: {column: …, within: …}`, with a duration, such as 2d or 12h

error: `checks[2].foreign_key` requires `to`
 --> job.yaml:8:19
  |
8 |   - {foreign_key: id}
  |                   ^^
  = help: write `foreign_key: {columns: …, to: …}`, with a table

error: rows with the same `shop` must stay together, but a stratified split would separate them
 --> job.yaml:9:8
  |
9 | split: {by: stratified, test: 0.2, column: kind}
  |        ^
  = help: write `by: group`, or remove `columns.group`

=== a stratified split without classes
version: 1
name: m
tables: {t: t.parquet}
split: {by: stratified, test: 0.2}
>>>
error: `split.column` is missing
 --> job.yaml:4:8
  |
4 | split: {by: stratified, test: 0.2}
  |        ^
  = help: set the prepared column that holds the classes; it defaults to the target, if there is one

=== settings that cannot be searched
version: 1
name: small
tables: {rows: rows.parquet}
columns: {target: y}
features: [{impute: x}]
train: {algorithm: logistic_regression}
tune:
  folds: 5
  space:
    l2: [1, 2]
    train.C: [1, 10]
    train[1].l2: [1]
    train.l1: {log: [0, 1]}
    train.l2: {uniform: [-1, 1]}
    features.imput.strategy: [mean]
    features.impute.strategy: [mean, mode]
>>>
error: `l2` is not a setting of `train` or `features`
  --> job.yaml:10:5
   |
10 |     l2: [1, 2]
   |     ^^
   = help: write `train.l2`, or `features.STEP.KEY`

error: `C` is not a parameter of `logistic_regression`
  --> job.yaml:11:5
   |
11 |     train.C: [1, 10]
   |     ^^^^^^^
   = help: Sheaf averages the loss over the rows, so with n training rows `C=c` corresponds to `l2: 1/(c·n)` (or `l1: 1/(c·n)` for an L1 penalty)

error: `train[1]` does not exist
  --> job.yaml:12:5
   |
12 |     train[1].l2: [1]
   |     ^^^^^^^^^^^
   = help: the number of learners in `train` is 1, and indices start at [0]

error: the lower bound of a logarithmic range must be greater than 0
  --> job.yaml:13:21
   |
13 |     train.l1: {log: [0, 1]}
   |                     ^

error: `l2` must be a number at or above 0
  --> job.yaml:14:25
   |
14 |     train.l2: {uniform: [-1, 1]}
   |                         ^

error: `features` has no step `imput`
  --> job.yaml:15:5
   |
15 |     features.imput.strategy: [mean]
   |     ^^^^^^^^^^^^^^^^^^^^^^^
   = help: did you mean `impute`?

error: `tune.space.features.impute.strategy[1]` cannot be `mode`
  --> job.yaml:16:38
   |
16 |     features.impute.strategy: [mean, mode]
   |                                      ^^^^
   = help: expected one of: mean, median, most_frequent, constant

=== a grid of a range, a wrong value, and no rows to compare by
version: 1
name: small
tables: {rows: rows.parquet}
columns: {target: y}
train: {algorithm: logistic_regression}
tune:
  search: grid
  space:
    train.l2: {log: [0.1, 1]}
    train.solver: [newton, saga]
>>>
error: comparing candidates requires validation rows or cross-validation folds, but the job has neither
 --> job.yaml:6:1
  |
6 | tune:
  | ^^^^
  = help: add `folds: 5` or `validation: 0.2` to `split`

error: grid search cannot enumerate a range
 --> job.yaml:9:15
  |
9 |     train.l2: {log: [0.1, 1]}
  |               ^
  = help: add `steps: 10` to the range, or write `search: tpe`

error: `train.solver`: "saga" is not one of auto, newton, lbfgs
  --> job.yaml:10:19
   |
10 |     train.solver: [newton, saga]
   |                   ^

=== learners of two tasks
version: 1
name: small
tables: {rows: rows.parquet}
columns: {target: y}
split: {folds: 3}
train:
  - {algorithm: logistic_regression}
  - {algorithm: linear_regression}
>>>
error: `linear_regression` has the task regression, but the first learner has the task binary
 --> job.yaml:8:5
  |
8 |   - {algorithm: linear_regression}
  |     ^
  = help: give all learners the same `task` or `objective`

=== a measure of one's own has no direction
version: 1
name: small
tables: {rows: rows.parquet}
columns: {target: y}
train: {algorithm: logistic_regression}
tune: {folds: 3, metric: cost, space: {train.l2: [1, 2]}}
evaluate: {metrics: {cost: sum(x)}}
>>>
error: cannot tell whether higher or lower values of `cost` are better
 --> job.yaml:6:26
  |
6 | tune: {folds: 3, metric: cost, space: {train.l2: [1, 2]}}
  |                          ^^^^
  = help: write `maximize: cost` or `minimize: cost`

=== decisions and groups without what they need
version: 1
name: small
tables: {rows: rows.parquet}
columns: {target: y}
split: {test: 0.2}
train: {algorithm: logistic_regression}
evaluate:
  threshold: {recall: 0.9}
  limits:
    test.disparate_impact[sex]: {min: 0.8}
>>>
error: `evaluate.threshold` requires validation rows or cross-validation folds, but the job has neither
 --> job.yaml:8:14
  |
8 |   threshold: {recall: 0.9}
  |              ^
  = help: add `validation: 0.1` or `folds: 5` to `split`

error: `test.disparate_impact[sex]` does not refer to group columns declared in `evaluate.fairness`
  --> job.yaml:10:33
   |
10 |     test.disparate_impact[sex]: {min: 0.8}
   |                                 ^
   = help: write `fairness: {columns: [COLUMN]}`, and `test.disparate_impact[COLUMN]`

=== wrong keys of a closer look
version: 1
name: small
tables: {rows: rows.parquet}
columns: {target: y}
train: {algorithm: logistic_regression}
evaluate:
  metrics: [lift, {auc: sum(x)}]
  threshold: {maximize: auc}
  confidence: 95
>>>
error: unknown metric `lift`
 --> job.yaml:7:13
  |
7 |   metrics: [lift, {auc: sum(x)}]
  |             ^^^^
  = help: write one of: lift@1, lift@5, lift@10, lift@20, lift@50

error: a metric named `auc` already exists
 --> job.yaml:7:20
  |
7 |   metrics: [lift, {auc: sum(x)}]
  |                    ^^^
  = help: choose another name for the custom metric

error: `auc` does not depend on the decision threshold
 --> job.yaml:8:25
  |
8 |   threshold: {maximize: auc}
  |                         ^^^
  = help: use a custom metric, or one of: accuracy, precision, recall, f1, balanced_accuracy, mcc, false_positive_rate, selection_rate

error: `evaluate.confidence` must be a confidence level of at least 0.5 and less than 1, found the number 95
 --> job.yaml:9:15
  |
9 |   confidence: 95
  |               ^^
  = help: write 0.95 for 95 %
