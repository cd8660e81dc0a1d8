-- Higher-order functions.
each: transform(a, {v -> v + 1L|(v, j) -> j * id|v -> s|v -> 1|i -> i|(v, j) -> a[j]|v -> CASE WHEN v > n THEN v ELSE k END})
each: {filter|exists|forall}(a, v -> {v > n|v IS NULL OR v < 2})
filter(words, (w, j) -> j % 2 = 0)
transform(array(st), v -> v.y)
transform(a, v -> filter(a, w -> w < v))
transform(array(a), v -> transform(v, v -> v + 1L))
CASE WHEN b THEN transform(a, v -> coalesce(v, n)) END
aggregate(a, 0L, (total, v) -> total + coalesce(v, n))
reduce(words, s, (text, w) -> concat(text, w), text -> length(text))
aggregate(a, named_struct('c', 0, 'm', 0), (z, v) -> named_struct('c', z.c + 1, 'm', greatest(z.m, v)))
zip_with(a, words, (v, w) -> struct(v AS v, w AS w))
array_sort(sequence(1, 40), (v, w) -> v % 3 - w % 3)
array_sort(array_compact(words), (v, w) -> if(length(v) > length(w), -1, 1))
map_filter(mp, (key, v) -> v > n)
transform_keys(mp, (key, v) -> concat(key, id))
transform_values(mp, (key, v) -> array(v, n))
map_zip_with(mp, map('a', id, 'zz', n), (key, v, w) -> array(v, w))
SELECT t.id, u.v FROM t JOIN u ON t.k = u.k AND exists(t.a, z -> z < u.v)
SELECT id, transform(a, v -> v + 1L) AS r FROM t WHERE x > 0 OR s = '' OR forall(words, w -> w > p)
SELECT k, filter(sort_array(collect_list(id)), v -> v > k) AS r FROM t GROUP BY k
each: error: {aggregate(a, 0, (z, v) -> z + 0.5)|filter(a, v -> v)|transform_keys(map(1, 1, 2, 2), (key, v) -> 0)}
SELECT id, sum(size(filter(a, v -> v > n))) OVER (PARTITION BY exists(a, v -> v > 2)) r FROM t
SELECT transform(a, v -> v + k) r, sum(aggregate(a, 0, (z, v) -> z + v)) s FROM t GROUP BY 1
