# CEL rules that test_generated_requests.py compiles and runs, and the schema that they apply to.
self:
  type: object
  properties:
    count: {type: integer}
    word: {type: string, maxLength: 100}
    words: {type: array, maxItems: 20, items: {type: string, maxLength: 30}}
    table: {type: object, maxProperties: 10, additionalProperties: {type: string, maxLength: 50}}
rules:
- "'no. ' + string(self.count) != self.word"
- self.word.split('-').exists(part, part.matches('^x+$'))
- self.word.split('-', 2)[0].contains('ab')
- self.word.replace('-', '---').upperAscii() != self.word
- self.words.join('/').contains('//')
- self.words.filter(w, w != '').exists_one(w, w.contains('a'))
- self.words.map(w, w + '!').max() != ''
- self.words.indexOf(self.word) > 1
- (self.words + ['last']).all(w, isIP(w))
- sets.equivalent(self.words, ['a', 'b'])
- self.table.exists(key, self.table[key].trim() == key)
- self.table.transformList(key, value, value).size() > 1
- self.?word.orValue('').contains('a')
- self.?word.optMap(w, size(w)).hasValue()
- "(has(self.word) ? self.word : 'none').find('[a-z]+') != ''"
- format.labelValue().validate(self.word).hasValue()
- url(self.word).getHost().matches('example')
- cel.bind(w, self.word, w != '')
- jsonpatch.escapeKey(self.word) != ''
- ip('::1').isCanonical()
- quantity('1').sign() == 1
- "!isIP('fe80::1%eth0') && !isCIDR('fe80::1%eth0/64')"
- "['1.5Gi', '1000m', '1.0'].all(q, !quantity(q).isInteger()) && quantity('1.5G').isInteger()"
- self.word.startsWith(self.words[0]) || self.word.endsWith('b')
- self.word in self.words || self.word in self.table || self.word in ['a', 'b']
- self.words == oldSelf.words && self.table == oldSelf.table
- self == oldSelf
- "'%s has %d'.format([self.word, self.count]).size() > 3"
- self.word.substring(1).lowerAscii().charAt(0) < 'z'
- self.word.findAll('[a-z]').size() > self.word.lastIndexOf('a')
- self.words.distinct().size() == self.words.sort().size()
- self.words.slice(0, 1).reverse().isSorted()
- self.words.sortBy(w, w.size())[0] != ''
- self.words.all(i, w, i < w.size())
- self.table.transformMap(k, v, v + k).size() > 0
- self.table[?'a'].or(optional.of('b')).value() != ''
- self.words.first().hasValue()
- sets.contains(self.words, ['a']) || sets.intersects(self.words, self.words)
- "!isSemver(self.word) || semver(self.word).isLessThan(semver('1.0.0'))"
- "!isCIDR(self.word) || cidr(self.word).containsCIDR('10.0.0.0/8')"
- "!isURL(self.word) || url(self.word).getQuery().size() == 0"
- "!isQuantity(self.word) || quantity(self.word).add(1).isGreaterThan(quantity('1'))"
- "[has(self.word), has(self.count)].filter(x, x).size() == 2"
- type(self.count) == int && double(self.count) > 1 && bytes(self.word).size() > 0
- "{'a': 1}[self.words[0]] == 1"
- math.greatest(self.count, 1) > 0
- self.word.reverse() != ''
- lists.range(3).map(n, [n]).flatten().sum() == 3

# The value that the rules run on.
value: {count: 2, word: a-b, words: [a, bb], table: {a: x}}

# Strings near the limits of each format.
formats:
  duration: [1d, 2 weeks, "5m ", "5", -1h, P1D]
  hostname: [a, a-b, my-host, a.example., a.b, 1.2.3.4, bücher.example]
  date: ["2020-1-2", "20200102", "2020-02-30"]
  date-time: ["2020-01-02t03:04:05z", "2020-01-02T03:04:05", "2020-01-02 03:04:05Z", "2020-01-02T24:00:00Z"]
  ipv4: [01.2.3.4, "::ffff:1.2.3.4", 1.2.3]
  ipv6: ["fe80::1%eth0", "::ffff:1.2.3.4"]
  cidr: [10.0.0.1/8, 010.0.0.0/8, 10.0.0.0]
  uri: ["a:", "*", "http://a b/", "http://a/b c", "http://a:x/", a/b, "/%zz"]
  email: [a@b, "A <a@b>", "a@b ", a..b@c, "a,b@c"]
  byte: ["", YQ, YQ==]
  mac: ["00:11:22:33:44:55:66", 0011.2233.4455]
  password: [a]
