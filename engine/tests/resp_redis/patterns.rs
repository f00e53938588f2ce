//! The patterns from which random requests are drawn.
//!
//! `<name>` is a random argument (see `draw.rs`), `a|b` one of several words, `[…]` is there or
//! not, `{…}` comes up to three times, and `{{…}}` hundreds of times. A pattern that is listed
//! twice is drawn twice as often.
//!
//! Some requests are deliberately malformed: they lose an argument, or get an odd one. Patterns
//! that begin with `!` never are, because the reply would then depend on the time, or be huge, or
//! be undefined.

/// Requests that can be sent alone, in transactions and in scripts.
pub const ANYWHERE: [&[&str]; 8] = [STRINGS, KEYS, HASHES, SETS, SORTED, LISTS, STREAMS, BITS];

const STRINGS: &[&str] = &[
    "SET <string> <value> [NX|XX] [GET] [KEEPTTL]",
    "!SET <string> <value> EX <seconds>",
    "SETNX|GETSET|APPEND <string> <value>",
    "GET|STRLEN|GETDEL|INCR|DECR <string>",
    "INCRBY|DECRBY <string> <integer>",
    "INCRBYFLOAT <string> <step>",
    "GETRANGE <string> <index> <index>",
    "SETRANGE <string> <count> <value>",
    "GETEX <string> [PERSIST]",
    "MGET <key> {<key>}",
    "MSET|MSETNX <string> <value> {<string> <value>}",
    "MSET <weight> <integer> {<weight> <integer>}",
];

const KEYS: &[&str] = &[
    "DEL|UNLINK <key> [<key>]",
    "EXISTS|TOUCH <key> {<key>}",
    "TYPE|PERSIST <key>",
    "OBJECT ENCODING <key>",
    "OBJECT ENCODING <key>",
    "RENAME|RENAMENX <key> <alike>",
    "COPY <key> <alike> [DB 0|1] [REPLACE]",
    "MOVE <key> 0|1",
    "!EXPIRE <key> <seconds> [NX|XX]",
    "!EXPIRE <key> <seconds>|<seconds>|-1 [GT|LT]",
    "SORT|SORT_RO <sortable> [LIMIT <index> <index>] [ASC|DESC] [ALPHA]",
    "SORT <sortable> [DESC] ALPHA STORE <list>",
    "!SORT <sortable> BY weight:* [DESC] {GET #|weight:*|record:*->a} [STORE <list>]",
    "!SORT <sortable> BY record:*->a [LIMIT <count> <count>]",
    "!SORT <ordered> BY nosort [DESC] [LIMIT <index> <index>] [GET weight:*]",
];

const HASHES: &[&str] = &[
    "HSET <hash> <member> <value> {<member> <value>}",
    "HSET|HMSET <hash> <member> <value> {<member> <value>}",
    "HSET <record> a <integer>",
    "HSETNX <hash> <member> <value>",
    "HGET|HEXISTS|HSTRLEN <hash> <member>",
    "HMGET|HDEL <hash> <member> {<member>}",
    "HLEN|HGETALL|HKEYS|HVALS <hash>",
    "HINCRBY <hash> <member> <integer>",
    "HINCRBYFLOAT <hash> <member> <step>",
];

const SETS: &[&str] = &[
    "SADD <set> <member> {<member>}",
    "SADD <set> <integer> {<integer>}",
    "SREM|SMISMEMBER <set> <member> {<member>}",
    "SISMEMBER <set> <member>",
    "SCARD|SMEMBERS <set>",
    "SMOVE <set> <set> <member>",
    "SINTER|SUNION|SDIFF <set> {<set>}",
    "SINTERSTORE|SUNIONSTORE|SDIFFSTORE <set> <set> {<set>}",
    "SINTERCARD 2 <set> <set> [LIMIT <count>]",
];

/// Ranges of members are defined only where all scores are equal: in the keys `<lexical>`. Sums of
/// three scores depend on their order.
const SORTED: &[&str] = &[
    "ZADD <zset> <score> <member> {<score> <member>}",
    "ZADD <zset> <score> <member> {<score> <member>}",
    "ZADD <zset> [NX|XX] [GT|LT] [CH] [INCR] <score> <member> [<score> <member>]",
    "ZINCRBY <zset> <score> <member>",
    "ZREM|ZMSCORE <zset> <member> {<member>}",
    "ZSCORE|ZRANK|ZREVRANK <zset> <member>",
    "ZCARD <zset>",
    "ZCOUNT|ZCOUNT|ZREMRANGEBYSCORE <zset> <bound> <bound>",
    "ZRANGE <zset> <index> <index> [REV] [WITHSCORES]",
    "ZRANGE <zset> <bound> <bound> BYSCORE [REV] [LIMIT <index> <index>] [WITHSCORES]",
    "ZREVRANGE <zset> <index> <index> [WITHSCORES]",
    "ZRANGEBYSCORE|ZREVRANGEBYSCORE <zset> <bound> <bound> [WITHSCORES] [LIMIT <index> <index>]",
    "ZRANGESTORE <zset> <zset> <index> <index> [REV]",
    "ZRANGESTORE <zset> <zset> <bound> <bound> BYSCORE [REV] [LIMIT <count> <index>]",
    "ZREMRANGEBYRANK <zset> <index> <index>",
    "ZPOPMIN|ZPOPMAX <zset> [<count>]",
    "ZMPOP 2 <zset> <zset> MIN|MAX [COUNT <count>]",
    "ZUNION|ZINTER 2 <scored> <scored> [WEIGHTS <step> <step>] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
    "ZUNIONSTORE|ZINTERSTORE <zset> 2 <scored> <scored> [WEIGHTS <step> <step>]",
    "!ZUNIONSTORE|ZINTERSTORE <zset> 3 <scored> <scored> <scored> AGGREGATE MIN|MAX",
    "ZDIFF 2 <scored> <scored> [WITHSCORES]",
    "ZDIFFSTORE <zset> 3 <scored> <scored> <scored>",
    "ZINTERCARD 2 <scored> <scored> [LIMIT <count>]",
    "!ZADD <lexical> 0 <member> {0 <member>}",
    "ZLEXCOUNT|ZLEXCOUNT|ZREMRANGEBYLEX <lexical> <border> <border>",
    "ZRANGEBYLEX|ZREVRANGEBYLEX <lexical> <border> <border> [LIMIT <index> <index>]",
    "ZRANGE <lexical> <border> <border> BYLEX [REV] [LIMIT <index> <index>]",
];

const LISTS: &[&str] = &[
    "LPUSH|RPUSH <list> <member> {<member>}",
    "LPUSH|RPUSH <list> <integer> {<integer>}",
    "LPUSHX|RPUSHX <list> <member> {<member>}",
    "LPOP|RPOP <list> [<count>]",
    "LLEN <list>",
    "LINDEX <list> <index>",
    "LRANGE|LRANGE|LTRIM <list> <index> <index>",
    "LSET|LREM <list> <index> <member>",
    "LINSERT <list> BEFORE|AFTER <member> <member>",
    "LPOS <list> <member> [RANK <index>] [COUNT <count>] [MAXLEN <count>]",
    "LMOVE <list> <list> LEFT|RIGHT LEFT|RIGHT",
    "RPOPLPUSH <list> <list>",
    "LMPOP 2 <list> <list> LEFT|RIGHT [COUNT <count>]",
];

/// Stream requests. Pending entries are idle either for a moment or, with `IDLE`, for a day;
/// `<idle>` lies between the two.
const STREAMS: &[&str] = &[
    "XADD <stream> <new-id> <member> <value> {<member> <value>}",
    "XADD <stream> <new-id> <member> <value>",
    "XADD <stream> <new-id> <member> <value>",
    "XADD <stream> [NOMKSTREAM] [MAXLEN [=] <length>] <new-id>|<new-id>|<id> <member> <value>",
    "XADD <stream> MINID <id> <new-id> <member> <value>",
    "XLEN <stream>",
    "XRANGE <stream> -|<from> +|<from> [COUNT <count>]",
    "XREVRANGE <stream> +|<from> -|<from> [COUNT <count>]",
    "XDEL <stream> <id> {<id>}",
    "XTRIM <stream> MAXLEN <length>",
    "XSETID <stream> <id>|<new-id> [ENTRIESADDED <length>] [MAXDELETEDID <id>]",
    "XREAD [COUNT <count>] STREAMS <stream> <stream> 0|$|<id> <id>",
    "XGROUP CREATE <stream> <group> 0|$|<id> [MKSTREAM] [ENTRIESREAD <index>]",
    "XGROUP CREATE <stream> <group> 0 MKSTREAM",
    "XGROUP SETID <stream> <group> 0|$|<id> [ENTRIESREAD <count>]",
    "XGROUP CREATECONSUMER|DELCONSUMER <stream> <group> <consumer>",
    "XGROUP DESTROY <stream> <group>|unknown|unknown",
    "XREADGROUP GROUP <group> <consumer> [COUNT <count>] STREAMS <stream> >",
    "XREADGROUP GROUP <group> <consumer> [COUNT <count>] [NOACK] STREAMS <stream> >|0|<id>",
    "XREADGROUP GROUP <group> <consumer> COUNT <count> STREAMS <stream> <stream> >|0 >",
    "XACK <stream> <group> <id> {<id>}",
    "XPENDING <stream> <group>",
    "!XPENDING <stream> <group> [IDLE <idle>] -|<from> +|<from> <count> [<consumer>]",
    "!XCLAIM <stream> <group> <consumer> <idle> <id> {<id>} [IDLE 86400000] [RETRYCOUNT <index>] \
     [FORCE] [JUSTID] [LASTID <id>]",
    "!XAUTOCLAIM <stream> <group> <consumer> <idle> -|<from> [COUNT <count>] [JUSTID]",
    "XINFO STREAM <stream> [FULL [COUNT <index>]]",
    "XINFO GROUPS <stream>",
    "XINFO CONSUMERS <stream> <group>",
];

const BITS: &[&str] = &[
    "SETBIT <string> <length> 0|1",
    "GETBIT <string> <length>",
    "BITCOUNT <string> [<index> <index> [BYTE|BIT]]",
    "BITPOS <string> 0|1 [<index> [<index> [BYTE|BIT]]]",
    "BITOP AND|OR|XOR|NOT <string> <string> [<string>]",
    "!BITFIELD <string> [OVERFLOW WRAP|SAT|FAIL] SET|INCRBY i5|u8|i64|u63 <length>|#2 <integer>",
    "BITFIELD|BITFIELD_RO <string> {GET i5|u8|i64|u63 <length>|#2}",
];

/// Requests that would wait if they were not in a transaction.
pub const BLOCKING: &[&str] = &[
    "BLPOP|BRPOP <list> {<list>} 0",
    "BLMOVE <list> <list> LEFT|RIGHT LEFT|RIGHT 0",
    "BRPOPLPUSH <list> <list> 0.5",
    "BLMPOP 0 2 <list> <list> LEFT|RIGHT [COUNT <count>]",
    "BZPOPMIN|BZPOPMAX <zset> {<zset>} 0",
    "BZMPOP 0 2 <zset> <zset> MIN|MAX [COUNT <count>]",
    "XREAD BLOCK 0 STREAMS <stream> $|<id>",
    "XREADGROUP GROUP <group> <consumer> BLOCK 10 STREAMS <stream> >",
];

/// Requests that make collections large, or take much out of them.
pub const BULK: &[&str] = &[
    "!HSET <hash> {{<one-of-many> <value>}}",
    "!SADD <set> {{<one-of-many>}}",
    "!SADD <set> {{<length>}}",
    "!ZADD <zset> {{<length> <one-of-many>}}",
    "!ZADD <lexical> {{0 <one-of-many>}}",
    "!LPUSH|RPUSH <list> {{<one-of-many>}}",
    "!LPUSH|RPUSH <list> {{<one-of-many>|<member>}}",
    "!HDEL <hash> {{<one-of-many>}}",
    "!SREM <set> {{<one-of-many>}}",
    "!ZREM <zset> {{<one-of-many>}}",
    "!XACK <stream> <group> {{<id>}}",
];

/// Requests that pick elements at random.
pub const PICKS: &[&str] = &[
    "!SRANDMEMBER <set> [<index>]",
    "!SPOP <set> [<count>|<index>]",
    "!HRANDFIELD <hash> [<index> [WITHVALUES]]",
    "!ZRANDMEMBER <zset> [<index> [WITHSCORES]]",
];

/// Requests that are repeated with the cursors of their replies.
pub const SCANS: &[&str] = &[
    "!HSCAN <hash> 0 [MATCH *1*|m?|*] COUNT 40|1000",
    "!SSCAN <set> 0 [MATCH *1*|m?|*] COUNT 40|1000",
    "!ZSCAN <zset> 0 [MATCH *1*|m?|*] COUNT 40|1000",
    "!SCAN 0 [MATCH *:*] COUNT 10|100 [TYPE string|hash|set|zset|list|stream]",
];
