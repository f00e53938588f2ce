-- The world of a script: what it can reach, and nothing that outlives it.
-- Called once for each interpreter, with the libraries in Rust. Returns the function that runs a script.
local libraries = ...
local setfenv, setmetatable, getmetatable, rawget, rawset = setfenv, setmetatable, getmetatable, rawget, rawset
local error, pcall, xpcall, type, tostring = error, pcall, xpcall, type, tostring
local load, loadstring, concat, byte = load, loadstring, table.concat, string.byte
local sub, gsub, find = string.sub, string.gsub, string.find
local huge, floor, ceil = math.huge, math.floor, math.ceil
local select, unpack, tonumber, collectgarbage, resume = select, unpack, tonumber, collectgarbage, coroutine.resume
local limits, line, null = libraries.limits, libraries.line, libraries.cjson.null

-- Lua makes these texts where a lack of memory would end the process. While they exist, that takes none.
kept_texts = { "C stack overflow", "cannot resume non-suspended coroutine", "error in error handling" }

local shields = setmetatable({}, { __mode = "k" })

local function refuse()
    error("Attempt to modify a readonly table", 2)
end

-- A table that shows `content`, which scripts cannot change.
local function shield(content)
    local shown = setmetatable({}, { __index = content, __newindex = refuse, __metatable = false })
    shields[shown] = true
    return shown
end

-- Functions in Rust return the text of an error first. Level 3 is the caller of the function.
local function returned(failure, ...)
    if failure then
        error(failure, 3)
    end
    return ...
end

local VALUES_MAX = limits.VALUES_MAX

-- A function in Rust as scripts call it. Lua values that Rust holds at the same time are limited in number.
local function of_rust(entry)
    return function(...)
        if select("#", ...) > VALUES_MAX then
            limits.exceed_values()
        end
        return returned(entry(...))
    end
end

local function library(functions)
    local content = {}
    for name, entry in pairs(functions) do
        content[name] = type(entry) == "function" and of_rust(entry) or entry
    end
    return shield(content)
end

for name, entry in pairs(libraries.random) do
    math[name] = of_rust(entry)
end

local NO_MEMORY = "not enough memory"

-- What functions in C raise for too many values, but also if their stack finds no memory.
local STACK_ERRORS = { "too many results to ", "too many arguments to resume", "stack overflow (" }

-- A stack at most doubles, so it finds memory while less than half is used.
local function lacks_stack(text)
    if collectgarbage("count") * 1024 > limits.MEMORY_MAX / 2 then
        for at = 1, #STACK_ERRORS do
            if find(text, STACK_ERRORS[at], 1, true) then
                return true
            end
        end
    end
    return false
end

-- True for a lack of memory, and for an error from Rust, which keeps any other reason itself.
local function is_fatal(raised)
    if type(raised) == "string" then
        return raised == NO_MEMORY or lacks_stack(raised)
    end
    return type(raised) == "userdata" and raised ~= null
end

-- A script that must end cannot go on by catching the error.
local function caught(has_succeeded, ...)
    if not has_succeeded and is_fatal((...)) then
        limits.exceed_memory()
    end
    return has_succeeded, ...
end

-- What Lua's functions make of an argument that they take for an `int`; nil if they refuse it.
local function int_of(value)
    local number = tonumber(value)
    if not number then
        return nil
    elseif not (number > -2^63 and number < 2^63) then
        return 0
    end
    number = (number < 0 and number + -number % 1 or number - number % 1) % 2^32
    return number < 2^31 and number or number - 2^32
end

-- The most steps that a function in C may take, since nothing can interrupt it.
local STEPS_MAX = 1e8

-- The names of these locals appear in errors about arguments.
local rep, format, char, max, min = string.rep, string.format, string.char, math.max, math.min
local insert, remove, sort, create = table.insert, table.remove, table.sort, coroutine.create

function string.rep(text, count)
    return text == "" and "" or rep(text, count)
end

-- One long string may be passed thousands of times, and is read for each as a number.
local function weigh(...)
    local values, bytes = { ... }, 0
    for at = 1, #values do
        bytes = bytes + (type(values[at]) == "string" and #values[at] or 0)
    end
    if bytes > limits.ARGUMENT_BYTES_MAX then
        limits.exceed_arguments()
    end
end

-- Each of these ends at its first nil.
function string.format(...)
    local _, _, _, _, fifth = ...
    if fifth then weigh(...) end
    return format(...)
end

function string.char(...)
    local _, _, _, _, fifth = ...
    if fifth then weigh(...) end
    return char(...)
end

function math.max(...)
    local _, _, _, _, fifth = ...
    if fifth then weigh(...) end
    return max(...)
end

function math.min(...)
    local _, _, _, _, fifth = ...
    if fifth then weigh(...) end
    return min(...)
end

-- The most values on the stack of a function in C.
local RESULTS_MAX = 8000

-- Lua's own counts the results in an `int`, and writes beyond its stack when that overflows.
local function unpack_within(list, first, last)
    if first == nil and last == nil then
        return unpack(list)
    elseif type(list) == "table" then
        local from, to = first == nil and 1 or int_of(first), last == nil and #list or int_of(last)
        if from and to and to - from >= RESULTS_MAX then
            error("too many results to unpack", 2)
        end
        first, last = from or first, to or last
    end
    return unpack(list, first, last)
end

-- More items are moved here than by Lua's own loops: a position may be -2^31, and a table of 30 items have the length 2^29.
-- No list without gaps is so long, as an item takes 16 bytes.
local MOVES_MAX = limits.MEMORY_MAX / 16

-- Gives each position from `first` to `last` the item of the next one.
local function move(target, first, last, step)
    if getmetatable(target) == nil then
        for at = first, last, step do target[at] = target[at + step] end
    else
        for at = first, last, step do rawset(target, at, rawget(target, at + step)) end
    end
end

function table.insert(target, ...)
    if shields[target] then
        refuse()
    end
    local place, value = ...
    place = select("#", ...) == 2 and type(target) == "table" and int_of(place)
    if not place then
        return insert(target, ...)
    elseif #target - place <= MOVES_MAX then
        return insert(target, place, value)
    end
    move(target, #target + 1, place + 1, -1)
    rawset(target, place, value)
end

function table.remove(target, place)
    local at = place ~= nil and type(target) == "table" and int_of(place)
    if not at or at < 1 or #target - at <= MOVES_MAX then
        return remove(target, at or place)
    end
    local value, last = rawget(target, at), #target
    move(target, at, last - 1, 1)
    rawset(target, last, nil)
    return value
end

-- Whether Lua may sort without calling a function. At worst it compares a quarter of all pairs of items.
local function is_quickly_sorted(target)
    local comparisons, longest = #target * #target / 4, 16
    if comparisons * longest > STEPS_MAX or getmetatable(target) ~= nil then
        return false
    end
    for at = 1, #target do
        if type(target[at]) == "string" and #target[at] > longest then
            longest = #target[at]
        end
    end
    return comparisons * longest <= STEPS_MAX
end

local function is_less(one, other)
    return one < other
end

function table.sort(target, order)
    if order == nil and type(target) == "table" and not is_quickly_sorted(target) then
        if returned(libraries.sorting.sort(target)) then
            return
        end
        order = is_less
    end
    return sort(target, order)
end

-- Level 3 is the caller of the coroutine.
local function resumed(has_succeeded, ...)
    if not has_succeeded then
        error((...), 3)
    end
    return ...
end

-- Lua's own changes the texts of errors before `caught` could see them.
local function wrap(body)
    local thread = create(body)
    return function(...) return resumed(caught(resume(thread, ...))) end
end

-- Nothing can interrupt Lua's own searches, and some would take hours. Those that might take more than a moment are
-- made by functions that can be interrupted, and otherwise do what Lua's do.
local search, plain = libraries.patterns.search, libraries.patterns.plain
local own = { find = string.find, match = string.match, gmatch = string.gmatch, gsub = string.gsub }

local PATTERN_BYTES_MAX = libraries.patterns.BYTES_MAX

-- By pattern: a search tries it at most as often as the length of the text to this power.
local powers, powers_count = {}, 0

local function power_of(pattern)
    local _, power = libraries.patterns.power(pattern)
    if powers_count >= 1000 then
        powers, powers_count = {}, 0
    end
    powers[pattern], powers_count = power, powers_count + 1
    return power
end

-- Whether Lua's own function may search, if each match takes so many further `steps`. It also reports wrong arguments.
local function is_quick(text, pattern, steps)
    local text_kind, pattern_kind = type(text), type(pattern)
    if text_kind ~= "string" and text_kind ~= "number" or pattern_kind ~= "string" and pattern_kind ~= "number" then
        return true
    end
    text, pattern = text .. "", pattern .. ""
    return #pattern <= PATTERN_BYTES_MAX
        and (#text + 1) ^ (powers[pattern] or power_of(pattern)) * (1 + #pattern / 8) + (#text + 1) * (steps or 0) <= STEPS_MAX
end

-- The argument at `place` as a string.
local function text_of(value, place, name)
    if type(value) == "number" then
        return tostring(value)
    elseif type(value) ~= "string" then
        local found = value == nil and "no value" or type(value)
        error("bad argument #" .. place .. " to '" .. name .. "' (string expected, got " .. found .. ")", 3)
    end
    return value
end

-- The argument at `place` as a whole number; nil if there is none. Infinite ones are taken for 0, as Lua does.
local function whole_of(value, place, name)
    if value == nil then
        return nil
    end
    local number = tonumber(value)
    if not number then
        error("bad argument #" .. place .. " to '" .. name .. "' (number expected, got " .. type(value) .. ")", 4)
    elseif number ~= number or number == huge or number == -huge then
        return 0
    end
    return number < 0 and ceil(number) or floor(number)
end

-- Where a search in `text` begins.
local function start_of(text, from, name)
    from = whole_of(from, 3, name) or 1
    if from < 0 then
        from = #text + from + 1
    end
    return from < 1 and 1 or from > #text + 1 and #text + 1 or from
end

-- A pattern without its anchor, and whether it has one.
local function anchored(pattern)
    local has_anchor = byte(pattern, 1) == 94
    return has_anchor and sub(pattern, 2) or pattern, has_anchor
end

-- The captures of a match, or all of it if there are none.
local function captures(text, failure, first, last, ...)
    if failure then
        error(failure, 3)
    elseif first and select("#", ...) == 0 then
        return first, last, sub(text, first, last)
    end
    return first, last, ...
end

local function without_place(first, _, ...)
    if first then
        return ...
    end
    return nil
end

function string.find(text, pattern, from, is_plain)
    if is_plain and type(text) == "string" and type(pattern) == "string" then
        if #text * #pattern <= STEPS_MAX then
            return own.find(text, pattern, from, true)
        end
        return returned(plain(text, pattern, start_of(text, from, "find")))
    elseif is_quick(text, pattern) then
        return own.find(text, pattern, from, is_plain)
    end
    text, pattern = text_of(text, 1, "find"), text_of(pattern, 2, "find")
    from = start_of(text, from, "find")
    if is_plain or not find(pattern, "[%^%$%*%+%?%.%(%[%%%-]") then
        return returned(plain(text, pattern, from))
    end
    local bare, has_anchor = anchored(pattern)
    return returned(search(text, bare, from, has_anchor))
end

function string.match(text, pattern, from)
    if is_quick(text, pattern) then
        return own.match(text, pattern, from)
    end
    text, pattern = text_of(text, 1, "match"), text_of(pattern, 2, "match")
    local bare, has_anchor = anchored(pattern)
    from = start_of(text, from, "match")
    return without_place(captures(text, search(text, bare, from, has_anchor)))
end

function string.gmatch(text, pattern)
    if is_quick(text, pattern) then
        return own.gmatch(text, pattern)
    end
    text, pattern = text_of(text, 1, "gmatch"), text_of(pattern, 2, "gmatch")
    local from = 1
    local function pass(first, last, ...)
        from = first and (last < first and first or last) + 1
        return ...
    end
    return function()
        if from and from <= #text + 1 then
            return pass(captures(text, search(text, pattern, from, false)))
        end
    end
end

string.gfind = string.gmatch

-- The text that replaces a match. Errors name the line of the script: the caller of `gsub`, which calls `pass`.
local function replaced(replacement, kind, whole, ...)
    local value
    if kind == "function" then
        value = replacement(...)
    elseif kind == "table" then
        value = replacement[(...)]
    else
        local found = { ... }
        return (gsub(replacement, "%%(.?)", function(digit)
            local number = tonumber(digit)
            if not number then
                return digit == "" and "\0" or digit
            elseif number == 0 then
                return whole
            end
            return found[number] or error("invalid capture index", 6)
        end))
    end
    if not value then
        return whole
    elseif type(value) ~= "string" and type(value) ~= "number" then
        error("invalid replacement value (a " .. type(value) .. ")", 4)
    end
    return value
end

-- The steps for replacing one match, without those that add a byte to the result: its memory limits them.
local function steps_of(replacement, kind, pattern)
    if kind == "table" then
        -- A lookup may pass through a hundred other tables.
        return getmetatable(replacement) == nil and 0 or 100
    elseif kind ~= "string" or not find(replacement, "%", 1, true) then
        return 0
    end
    -- A captured position is formatted for each use.
    return #replacement * (type(pattern) == "string" and find(pattern, "()", 1, true) and 100 or 1)
end

function string.gsub(text, pattern, replacement, most)
    local kind = type(replacement)
    if is_quick(text, pattern, steps_of(replacement, kind, pattern)) then
        return own.gsub(text, pattern, replacement, most)
    end
    most = whole_of(most, 4, "gsub")
    text, pattern = text_of(text, 1, "gsub"), text_of(pattern, 2, "gsub")
    if kind == "number" then
        replacement, kind = tostring(replacement), "string"
    elseif kind ~= "string" and kind ~= "table" and kind ~= "function" then
        error("bad argument #3 to 'gsub' (string/function/table expected)", 2)
    end
    local bare, has_anchor = anchored(pattern)
    local pieces, from, count = {}, 1, 0
    local function pass(first, last, ...)
        if not first then
            return false
        end
        count = count + 1
        pieces[#pieces + 1] = sub(text, from, first - 1)
        pieces[#pieces + 1] = replaced(replacement, kind, sub(text, first, last), ...)
        from = last + 1
        if last < first then
            pieces[#pieces + 1] = sub(text, first, first)
            from = first + 1
        end
        return not has_anchor
    end
    while from <= #text + 1 and count < (most or #text + 1)
        and pass(captures(text, search(text, bare, from, has_anchor))) do
    end
    pieces[#pieces + 1] = sub(text, from)
    return concat(pieces), count
end

local known = {
    _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs,
    next = next, pairs = pairs, rawequal = rawequal, rawget = rawget, select = select,
    setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack_within,
    gcinfo = gcinfo,
    math = shield(math), string = shield(string), table = shield(table),
    coroutine = shield({
        create = coroutine.create, running = coroutine.running, status = coroutine.status,
        wrap = wrap, yield = coroutine.yield,
        resume = function(...) return caught(resume(...)) end,
    }),
    bit = library(libraries.bit), cjson = library(libraries.cjson), cmsgpack = library(libraries.cmsgpack),
    struct = library(libraries.struct),
}
getmetatable("").__metatable = false

local function packed(...)
    return { count = select("#", ...), ... }
end

-- A single result: more than twenty would end a program whose Lua was built with assertions.
local function call(called, ...)
    return packed(called(...))
end

function known.pcall(called, ...)
    local has_succeeded, result = caught(pcall(call, called, ...))
    if has_succeeded then
        return true, unpack(result, 1, result.count)
    end
    -- The errors of commands are tables, but scripts catch their text.
    if type(result) == "table" and type(result.err) == "string" then
        result = result.err
    elseif type(result) == "string" then
        result = gsub(result, "^prelude:%d+: ", "")
    end
    return false, result
end

-- The handler is called afterwards: Lua would not interrupt it.
function known.xpcall(called, handle)
    local has_succeeded, result = caught(pcall(call, called))
    if has_succeeded then
        return true, unpack(result, 1, result.count)
    end
    local is_handled, message = caught(pcall(handle, result))
    return false, is_handled and message or "error in error handling"
end

function known.rawset(target, key, value)
    if shields[target] then
        refuse()
    end
    return rawset(target, key, value)
end

function known.collectgarbage(what)
    return what == "count" and collectgarbage("count") or 0
end

-- The environment of the script that runs.
local current

-- Long code is compiled in pieces, between which the script can be stopped. Lua's `load` may lose the name to the garbage
-- collector if it has to read twice for the first byte (CVE-2025-49844), so it never gets an empty text or a script's reader.
local function compile(text, name)
    local size, read = limits.PIECE_BYTES, 0
    if #text <= size then
        return loadstring(text, name)
    end
    return load(function()
        read = read + size
        return sub(text, read - size + 1, read)
    end, name or text)
end

function known.loadstring(text, name)
    if type(text) ~= "string" then
        error("bad argument #1 to 'loadstring' (string expected)", 2)
    end
    if byte(text, 1) == 27 then
        return nil, "compiled code is not accepted"
    end
    local compiled, reason = caught(compile(text, name))
    if not compiled then
        return nil, reason
    end
    return setfenv(compiled, current)
end

function known.load(read, name)
    local pieces = {}
    while true do
        local piece = read()
        if piece == nil or piece == "" then
            return known.loadstring(concat(pieces), name or "=(load)")
        end
        pieces[#pieces + 1] = piece
    end
end

setmetatable(known, {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
})

local globals = {
    __index = known,
    __newindex = function(_, name)
        error("Attempt to modify a readonly table", 2)
    end,
    __metatable = false,
}

local redis_content = {
    LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
    REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
    REDIS_VERSION = libraries.version, REDIS_VERSION_NUM = libraries.version_number,
}
for name, entry in pairs(libraries.redis) do
    redis_content[name] = of_rust(entry)
end

-- Replicas never run scripts, so these have nothing to do.
function redis_content.replicate_commands() return true end
function redis_content.breakpoint() return false end
function redis_content.debug() end

function redis_content.set_repl(...)
    if select("#", ...) ~= 1 then
        error({ err = "ERR redis.set_repl() requires two arguments." }, 0)
    end
    local flags = tonumber((...))
    if not flags or flags < 0 or flags > 3 then
        error({ err = "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE." }, 0)
    end
end

function redis_content.setresp(version)
    if version ~= 2 then
        error("RESP version must be 2: replies within scripts have no other form here.", 2)
    end
end

function redis_content.status_reply(text)
    if type(text) ~= "string" then
        return { err = "ERR wrong number or type of arguments" }
    end
    return { ok = text }
end

function redis_content.error_reply(text)
    if type(text) ~= "string" then
        return { err = "ERR wrong number or type of arguments" }
    end
    if byte(text, 1) == 45 then
        text = sub(text, 2)
    end
    -- The first word is the code.
    return { err = find(text, " ", 1, true) and text or "ERR " .. text }
end

local redis_functions = { __index = redis_content, __newindex = refuse, __metatable = false }

-- Says where an error was raised.
local function locate(raised)
    if is_fatal(raised) then
        return type(raised) == "string" and NO_MEMORY or raised
    end
    local text, at = type(raised) == "table" and raised.err or "ERR " .. tostring(raised), line()
    if type(text) == "string" then
        text = gsub(text, "^ERR prelude:%d+: ", at and "ERR user_script:" .. at .. ": " or "ERR ")
    end
    return { err = text, line = at }
end

local present

local function run()
    return (present())
end

return function(script, keys, arguments, command)
    local redis = {}
    function redis.call(...)
        local has_failed, reply = command(select("#", ...), { ... })
        if has_failed then
            error(reply, 0)
        end
        return reply
    end
    function redis.pcall(...)
        local _, reply = command(select("#", ...), { ... })
        return reply
    end
    setmetatable(redis, redis_functions)
    local environment = { KEYS = keys, ARGV = arguments, redis = redis, server = redis }
    environment._G = environment
    current = setmetatable(environment, globals)
    present = setfenv(script, current)
    return xpcall(run, locate)
end
