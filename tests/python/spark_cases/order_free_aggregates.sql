-- Aggregates. Results that depend on the order of arrival in Spark are sorted or have no ties.
each: agg: {skewness|kurtosis|median}({i|y|m|x|1})
each: agg: approx_count_distinct({i|s|x|d|a|l, 0.01})
each: agg: {percentile|percentile_approx|approx_percentile}({n|m}, {0.3|array(0, 0.5, 0.95, 1)})
each: agg: {percentile_cont|percentile_disc}(0.3) WITHIN GROUP (ORDER BY n {ASC|DESC})
each: agg: sort_array({collect_list|collect_set|array_agg}({k|s|st}))
each: agg: {max_by|min_by}({s|a|mp}, id)
each: agg: {listagg|string_agg}(s, '/') WITHIN GROUP (ORDER BY id DESC)
each: agg: {collect_list(i)|mode(i)|count_if(b)|percentile(i, array(0.5))|listagg(s)|skewness(i)} FILTER (WHERE id < 0)
each: agg: mode({k|s|d}, true)
agg: percentile(n, 0.4, id)
agg: percentile_approx(d, 0.5, 100)
agg: count_if(b)
agg: any_value(if(id = 3, id, NULL), true)
agg: kurtosis(DISTINCT id % 3)
SELECT k, mode(n, true) a, median(n) b, max_by(s, id) c, sort_array(zip_with(collect_list(-id), collect_list(id % 3), (v, w) -> array(v, w))) z
  FROM t GROUP BY k
each: SELECT id, collect_list(n) OVER w a, max_by(s, id) OVER w b, kurtosis(n) OVER w c, approx_count_distinct(k) OVER w d,
  percentile(n, 0.5) OVER w e FROM t WINDOW w AS (ORDER BY id DESC {|ROWS BETWEEN 3 PRECEDING AND 1 PRECEDING})
SELECT approx_count_distinct(id % 300) a, approx_count_distinct(id % 1000) b, approx_count_distinct(id) c FROM range(5000)
each: agg: error: {percentile(n, 2)|percentile(n, y)|percentile(n, 0.5, -1)}
each: agg: {max_by|min_by}(id, {x|a|struct(st, id)})
SELECT id, any_value(n, true) OVER (ORDER BY id DESC) r FROM t
agg: rejected RESPECT: collect_list(k) RESPECT NULLS
