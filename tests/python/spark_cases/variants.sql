-- Paths and column names.
each: try_parse_json(js):{a|A|b|b.c|`b`['c']|['d'][1]|d[2]|[0].a|b:c}::string
each: {try_parse_json(js):a IS NULL|to_json(try_parse_json(js):a)|to_json(parse_json(NULL))|-parse_json(string(i))::int}
each: try_variant_get(try_parse_json(js), {'$.a'|'$["d"][0]'|'$. a'|'$.*'|concat('$.d[', k - 1, ']')}, 'bigint')
each: try_cast(try_parse_json(js) AS {struct<a:int,B:string,d:array<double>>|map<string,string>|array<map<string,int>>})
WITH j AS (SELECT id, try_parse_json(js) AS v FROM t)
  SELECT id, v:b.c::string, v:d[0]::int, to_json(v:b), variant_get(v, '$.d', 'array<int>') FROM (SELECT * FROM j)
SELECT parse_json('[1]'):[0]::int AS c, parse_json('{"a.b":1,"a":{"b":2}}'):`a.b`::int AS d, parse_json('{"a.b":1}'):['a.b']::int AS e
-- Awkward documents.
SELECT s, to_json(v) AS j, to_json(variant_get(v, '$')) AS g, v::string AS z, try_cast(v AS int) AS i, try_cast(v AS double) AS x,
  try_cast(v AS boolean) AS b, try_cast(v AS decimal(5, 1)) AS m, try_cast(v AS date) AS d, try_cast(v AS timestamp) AS ts,
  try_cast(v AS binary) AS bin, try_cast(v AS array<string>) AS a
  FROM (SELECT s, try_parse_json(s) AS v FROM (SELECT explode(array('1.55', '100.00', '-0.0', '-0', '1e2', '1e999', '0.00000001',
  'true', 'null', '"1.5"', '" 7"', '"2024-02-29"', '1 x', '01', '', 'NaN', "{'a':1}", r'"\u00e9\n\/"', '"\t"', '"\\\'"', '[1,]',
  '{"b":1,"a":"😀"} x', '[{"a":1,"a":2}]', '{"😀":1,"～":2}', '[1.10,null,[2E0],"x"]', '2147483648', '-1.9', '9223372036854775808',
  repeat('1', 38), repeat('1', 39), '0.' || repeat('1', 38), '0.0' || repeat('1', 38))) AS s))
-- Errors.
each: error: {js:a|parse_json(js):a::string|try_parse_json(js):a::int|variant_get(parse_json('1'), 'a', 'int')}
each: rejected VARIANT: SELECT {v|v = 1|upper(v)|struct(*)|max(v)|DISTINCT v} FROM (SELECT parse_json('1') AS v)
