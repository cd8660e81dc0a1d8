-- Casts between all types.
each: try_cast({l|x|f|m|num|b|ts} AS {TINYINT|INT|BIGINT|FLOAT|DOUBLE|DECIMAL(12, 2)|STRING})
each: try_cast({i|x|m|num} AS BOOLEAN)
each: CAST({d|ntz|a|words|mp|st|d - e|ts - ts2|array(st)|make_interval(n, n, 0, n, n, n, 1.5)} AS STRING)
each: CAST({d|ts|ntz} AS {DATE|TIMESTAMP|TIMESTAMP_NTZ})
each: CAST({n|m|n / 7} AS TIMESTAMP)
each: CAST({d - e|ts - ts2} AS BIGINT)
CAST(CAST(s AS BINARY) AS STRING)
CAST(a AS ARRAY<STRING>)
CAST(mp AS MAP<STRING, DOUBLE>)
CAST(st AS STRUCT<y: BIGINT, z: BINARY>)
try_cast(array(num, s) AS ARRAY<INT>)
CAST(CAST('NaN' AS DOUBLE) AS DECIMAL(5, 1))
SELECT v, try_cast(v AS INT) i, try_cast(v AS DOUBLE) x, try_cast(v AS DECIMAL(6, 2)) m, try_cast(v AS BOOLEAN) b
  FROM (SELECT explode(array('', ' 1\t', '+1', '-', '1.', '.5', '.', '1e2', '1e', '1d', '1.5F', '0x1.8p1', '0x10', 'nan', '-nan',
  '-NaN', 'inf', '-Infinity', '2147483648', '0.005', '-0.005', '9999.995', '1e-50', '1e400', '1_0', '1,0', 'YES', 'on')) v)
SELECT CAST(v AS STRING) x, CAST(CAST(v AS FLOAT) AS STRING) f, try_cast(v AS BIGINT) l, try_cast(v AS DECIMAL(20, 2)) m
  FROM (SELECT explode(array(1e7, 9999999e0, 1e-3, 9e-4, 4.9e-324, 1.005e0, -2.5e0, 9223372036854775807e0, 1e300)) v)
SELECT v, string(try_cast(v AS DATE)) d, string(try_cast(v AS TIMESTAMP)) t, string(try_cast(v AS TIMESTAMP_NTZ)) n
  FROM (SELECT explode(array('2024', '2024-2', '2024-2-9', '2023-02-29', '24-01-01', '20240101', '2024-01-01T', '2024-01-01 x',
  '2024-01-01 7', '2024-01-01 7:5', '2024-01-01T07:05Z', '2024-01-01 24:00:00', '2024-01-01 01:02:03.', '-0044-03-15',
  '2024-01-01 01:02:03.1234567', '2024-01-01 01:02:03+5:30', '2024-01-01 01:02:03 -0800', '2024-01-01 01:02:03 GMT+1',
  '2024-03-31 02:30:00 Europe/Zurich', '2024-10-27 02:30:00 Europe/Zurich', '2024-07-01 00:00:00 PST', '12345-01-01',
  '2024-01-01 01:02:03 Mars', '1582-10-10', '')) v)
each: error: CAST({s|l|x|d|a} AS INT)
rejected today: CAST('12:30:00' AS TIMESTAMP)
rejected hex: CAST(X'FF' AS STRING)
each: string(try_cast('1\u007f' AS {INT|DOUBLE|DECIMAL(5, 1)}))
string(try_cast('１２' AS DECIMAL(20, 8)))
rejected special: try_cast('today' AS DATE)
