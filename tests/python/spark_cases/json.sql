-- JSON functions.
each: get_json_object(js, {'$'|'$.a'|'$[0]'|s})
each: {json_array_length|json_object_keys}(js)
each: from_json(js, {'a INT, b STRING'|'map<string, string>'|'array<int>'})
each: to_json({a|words|mp|st|struct(x, f, m, s, b, bin, d, ts, ntz)|map(id, st)|array(0.00000001, 0)|array('\u001f\t/')})
SELECT v, get_json_object('{"a":[{"b":"x"},{"b":null},{"c":1.10}],"n":[[1,2],[3,[4]]],"z":[null],"k y":1e3," s":1,"s":2,"d":null,"d":-0}', v) r
  FROM (SELECT explode(array('$', '', 'a', '$.a[*].b', '$.a[*]', '$.a[2].c', '$.a.b', '$.n[*][*]', '$.n[*][0]', '$.n[0][*]', '$.n[9]',
  '$.n[-1]', '$.z[0]', '$.k y', "$['k y']", '$["s"]', '$. s', "$[' s']", '$.n[ 0]', '$.*', '$..b', '$.d', '$.A')) v)
SELECT v, get_json_object(v, '$.a') g, from_json(v, 'a STRING, b INT') s, json_object_keys(v) k, json_array_length(v) n
  FROM (SELECT explode(array('', ' ', 'null', '{}', '[{"a":1}]', '{"a":1} x', '{"a":1,"b":', '{"a":1,}', "{'a':'x'}", '{a:1}', '{"a":01}',
  '{"a":NaN}', '{"a":"\t"}', '{"a":"\\ud83d\\ude00\\n"}', '{"a":{ "x" : 1.50 }}', '{"a":1,"a":2}', '{"b":"1","a":true}', '[1,2')) v)
SELECT v, from_json(j, 'v TINYINT').v i, from_json(j, 'v DOUBLE').v x, from_json(j, 'v DECIMAL(6, 1)').v m,
  from_json(j, 'v BOOLEAN').v b, string(from_json(j, 'v DATE').v) d, string(from_json(j, 'v TIMESTAMP').v) t,
  string(from_json(j, 'v TIMESTAMP_NTZ').v) n, from_json(j, 'v BINARY').v y
  FROM (SELECT v, concat('{"v":', v, '}') j FROM (SELECT explode(array('1', '200', '1.25', '"1"', '""', '"NaN"', '"1,000.5"', 'true',
  '"2024-01-02"', '"2024-01-02T03:04:05+01:00"', '"YWI="')) v))
SELECT v, from_json(v, 'p INT, a ARRAY<INT>, s STRUCT<x: INT, y: INT>, m MAP<STRING, INT>, q INT') r,
  from_json(v, 'ARRAY<STRUCT<p: INT, q: INT>>') l, from_json(v, 'MAP<STRING, INT>') m
  FROM (SELECT explode(array('{"p":1,"q":2}', '{"p":"x","q":2}', '{"p":1,"a":[1,"x"],"q":2}', '{"p":1,"a":[1,"x",3],"q":2}',
  '{"p":1,"s":{"x":"x","y":2},"q":2}', '{"p":1,"m":{"x":"x","y":2},"q":2}', '{"p":[1],"q":2}', '[{"p":"x","q":2},null]', '[{"p":1},5]')) v)
each: error: {from_json(js, 'INT')|from_json(js, 'a NOTHING')|to_json(i)}
rejected from_json: from_json(js, 'a INT', map('mode', 'FAILFAST'))
string(get_json_object('{"a":"😀"}', '$'))
string(get_json_object('{"a":["😀","😀"]}', '$.a[*]'))
string(get_json_object('{"*a":1}', "$.*a"))
each: string(get_json_object({'1 x'|'1,'|'true.'}, '$'))
string(to_json(map(0.00000001, 1)))
rejected _corrupt_record: from_json(js, 'a INT, _corrupt_record STRING')
rejected repeats: from_json(js, 'a INT, a INT')
SELECT v, from_json(v, 'p INT, a ARRAY<INT>, s STRING') r FROM (SELECT explode(array('{"p":1,"a":[1,', '{"p":1,"s":"x}',
  '{"p":1,"other":[1 2]}', '{"p":1,"s":"\\q"}', '{"a":[1],"p":x}')) v)
from_json(get_json_object('{"p":1,"a":[1,x]}', '$'), 'p INT, a ARRAY<INT>')
rejected syntax error inside: from_json('{"p":1,"a":[1,x]}', 'p INT, a ARRAY<INT>')
rejected syntax error inside: from_json('{"b": [], "a": {"b":', 'a MAP<STRING, INT>, b STRING')
