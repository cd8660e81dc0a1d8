-- Literals, escapes and names.
each: {1|-2147483648|2147483648|9223372036854775808|1Y|1S|1L|1.50|.05|1e2|1.5F|1D|1e2BD|X'abc'|DATE '2024-1-5'}
each: {'a\tb\\c\d\%'|"it's"|'it''s'|'a' "b"|r'\d'|'\u00e9\101\uD83D\uDE00'|TIMESTAMP '2024-01-01 00:00:00+02:00'}
each: {I|T.`I`|ST.X|t.st.Y|st['X']|mp.a|mp['b']|array(i, n)[1]|array(st).x|(i, n + 1)|struct(st.*, 1 AS one)|arrays_zip(a, array(1))}
-- Arithmetic and its result types.
each: {i|f|m|num} {+|*|/|%} {3|1.5|2D}
each: {i + f|f * f|l - m|m * m * m * m|m / 7 / 7 / 7|i DIV 2|m DIV 0.7|-i|-x|-m|-num|~n|i & l|i ^ n|n + NULL|NULL + NULL}
each: {try_add|try_subtract|try_multiply|try_divide|try_mod}({i, 2147483647|m, n|x, y})
each: {mod(i, -3)|negative(m)|positive(num)|i << 1 + 1|i >> 1|i >>> 28|1 + 2 * 3 & 6|i = 7 IS NULL|NOT i = 7 AND b}
i | 1 ^ 3
s || i || p
1 + 2 || 'a'
each: error: {i / n|y % 0|i * i * i|s + 1|num + num|b = 1|a[5]|'1.5' / 2|d > 20240101}
-- Comparisons and conditions.
each: {x = 0|x = x|x > 1e308|num = 7|num < 1.5|f = 2.675|m >= 0.125|d < ts|d = '2024-1-31'|ts = ntz|k <=> n|a < array(2)|st = (1, 'a')}
each: {i IN (7, NULL)|num NOT IN (1, 12)|(k, n) IN ((1, 2), (2, 1))|n BETWEEN '0' AND 2.5|b IS NOT TRUE|b IS UNKNOWN|k IS DISTINCT FROM 1 AND b}
each: {s LIKE '%a_'|s LIKE 'a%'|s ILIKE 'h%D'|s NOT LIKE ANY ('a%', '%a')|s LIKE ALL ('a%', '%a')|s RLIKE '\\d+'|s LIKE 'a!%' ESCAPE '!'}
each: {n <> 0 AND i / n > 1|n = 0 OR i / n > 1|if(n = 0, NULL, i / n)|CASE k WHEN '1' THEN m WHEN 2 THEN l END}
each: {coalesce|nvl|ifnull|nullif|equal_null}(k, {num|1.0})
each: {nvl2(k, i, f)|nullifzero(m)|zeroifnull(m)|isnull(k)|isnotnull(k)|typeof(st)|int(m)|i::string|current_date = date(now())}
each: {trim(LEADING 'a' FROM s)|substring(s FROM 2 FOR 3)|position('l' IN s)|extract(YEAR FROM d)|dateadd(HOUR, n, ts)}
-- Dates and intervals.
each: {d|ts|ntz} {+|-} {INTERVAL 1 MONTH|INTERVAL '2' DAY|INTERVAL '-1 02:03:04.5' DAY TO SECOND|n * INTERVAL 1 WEEK}
each: {d + n|1 + d|d - 1|d + INTERVAL '1-2' YEAR TO MONTH|ts + INTERVAL '1 day 2 hours' / 7|d + INTERVAL 1 MONTH * 2.5|'2024-01-01' + INTERVAL 1 DAY}
each: {CAST(d - e AS INT)|CAST(ts - ts2 AS LONG)|ts - d > INTERVAL 1 DAY|(ts - ts2) DIV INTERVAL 1 HOUR|CAST(d - '2020-01-01' AS INT)}
-- Aggregates and windows.
each: agg: {sum|avg|try_sum|try_avg|min|max}({i|f|m|num})
each: agg: {count(*)|count(k, b)|count(DISTINCT k, b)|count(DISTINCT x)|mean(DISTINCT k)|sum(i) FILTER (WHERE b)|min(a)|max(st)}
each: agg: {std|stddev|stddev_pop|stddev_samp|variance|var_pop|var_samp|bit_and|bit_or|bit_xor}(n)
each: agg: {every|any|some|bool_and|bool_or}(b)
each: agg: {corr|covar_pop|covar_samp|regr_avgx|regr_avgy|regr_count|regr_intercept|regr_r2|regr_slope|regr_sxx|regr_sxy|regr_syy}(n, k)
each: {rank()|dense_rank()|percent_rank()|cume_dist()|sum(i)|nth_value(k, 2)|last(if(id = 2, s, NULL), true)} OVER (ORDER BY k DESC)
each: {row_number()|ntile(3)|lag(k)|lead(k, 2, i)|lag(k, -1)|lag(b) IGNORE NULLS|first(k)|first_value(k, true)|last_value(b) IGNORE NULLS} OVER (ORDER BY n)
sum(i) OVER (ORDER BY n RANGE BETWEEN -2 FOLLOWING AND 2 * 1 FOLLOWING)
count(*) OVER (ORDER BY ts RANGE INTERVAL 30 DAYS PRECEDING)
