-- Hashes, encodings, URLs and formatting.
each: {hash|xxhash64}({i|l|x|f|m|s|bin|b|d|ts|a|st|NULL|i, s, words|CAST(m AS DECIMAL(30, 3))})
each: {md5|sha|sha1|crc32|base64|hex}({s|bin})
each: sha2(p, {0|224|256|384|512|1})
each: unhex({num|hex(bin)})
each: unbase64({base64(bin)|'YQ'|'Y W*Jj'})
each: encode(p, {'utf-8'|'UTF-16'|'UTF-16LE'|'UTF-16BE'})
each: decode({bin, 'ISO-8859-1'|encode(s, 'UTF-16'), 'UTF-16'|encode(s, 'UTF-8'), 'UTF-8'})
url_encode(concat(s, '*~._'))
url_decode(url_encode(s))
each: try_url_decode({'%2'|'%ff+a'})
each: try_parse_url(elt(id, 'https://u:p@Example.com:80/a%20b/?q=1&r=&q=2#top', 'example.com/a?q', 'mailto:a@b.c?q=1',
  'http://a_b.com', 'http://a.com/a b', 'http://[::1]:8/é?q=[1]', 'file:///tmp', 'http://1.2.3.999?#'),
  {'HOST'|'PATH'|'QUERY'|'REF'|'PROTOCOL'|'FILE'|'AUTHORITY'|'USERINFO'|'host'|'QUERY', 'q'})
parse_url('http://10.0.0.1/x', 'HOST')
each: format_number({x|y|m|l}, {2|n})
each: format_number(y, {'#,##0.00'|'#.##'|'000'|'#.0'})
each: format_string({'%d'|'%+06d'|'%,d'|'%-6d.'|'%x'|'%o'|'%(d'|'%s %<s %1$s%%'}, i)
each: format_string({'%f'|'%.2f'|'%,012.1f'|'%.0f'|'%.2e'|'%s'}, {x|y})
printf('%5.3s %S %b %s', p, p, b, m)
each: error: {hash(mp)|unbase64('a')|encode(s, 'US-ASCII')|url_decode('%')|parse_url('a b', 'HOST')|format_string('%d', y)}
each: parse_url('http://a.com/?a1b=1&a.b=2&c[]=3', 'QUERY', {'a.b'|'c..'})
each: try_parse_url({''|'http://'|'a:'|'//a.com:'|'http://a.com.:x'|'http://12/'|'http://a@b@c/'}, {'HOST'|'PATH'})
error: format_string('%.2f', m)
