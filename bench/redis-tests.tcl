# Additions to the harness of Redis' tests, which redis-tests.sh loads into a copy of it. The tests stay as they are.
#
# - Each test adds a line to the file RESULTS: passes or fails, the test's name, the failure.
# - A reply that does not come fails its test. After a failure the next test gets a new connection with the same protocol.
# - With RESTRICTED=1 no CONFIG SET is sent, except for notify-keyspace-events. While a setting is withheld in this way,
#   encodings are not compared. Nor is MEMORY USAGE sent: units call it between their tests, where an error ends them.

set ::reply_timeout_ms 30000
set ::results [open $::env(RESULTS) a]
fconfigure $::results -buffering line -translation binary

proc one_line {text} {
    string range [regsub -all {[^ -~]+} $text " "] 0 600
}

rename test plain_test
proc test {name args} {
    set tests_before $::num_tests
    set failures_before [llength $::tests_failed]
    set last_client $::redis::id
    uplevel 1 [list plain_test $name {*}$args]
    if {$::num_tests == $tests_before} return

    # Some names occur more than once.
    set label [one_line $name]
    if {[incr ::occurrences($name)] > 1} {append label " ($::occurrences($name))"}
    if {[llength $::tests_failed] == $failures_before} {
        puts $::results "passes\t$label"
        return
    }
    puts $::results "fails\t$label\t[one_line [lrange [lindex $::tests_failed end] 1 end]]"
    # Clients that the test has left blocked would take the elements of later tests.
    foreach id [array names ::redis::fd] {
        if {$id > $last_client && [info exists ::has_blocked($id)]} {::redis::redisHandle$id close}
    }
    catch {
        set id [regsub {.*Handle} [srv client] ""]
        reconnect
        if {[info exists ::protocol($id)]} {r hello $::protocol($id)}
    }
}

rename ::redis::redis_read_reply ::redis::plain_read_reply
proc ::redis::redis_read_reply {id fd} {
    if {[chan pending input $fd] == 0} {
        set timer [after $::reply_timeout_ms {set ::has_reply 0}]
        fileevent $fd readable {set ::has_reply 1}
        vwait ::has_reply
        fileevent $fd readable {}
        after cancel $timer
        if {!$::has_reply} {error "assertion:no reply within $::reply_timeout_ms ms"}
    }
    plain_read_reply $id $fd
}

set ::withheld {}

rename ::redis::__dispatch__raw__ ::redis::plain_dispatch
proc ::redis::__dispatch__raw__ {id method argv} {
    if {[regexp -nocase {^(b[lrz]m?(pop|move)|xread)} $method]} {set ::has_blocked($id) 1}
    if {[string equal -nocase $method hello] && [lindex $argv 0] in {2 3}} {set ::protocol($id) [lindex $argv 0]}
    if {$::env(RESTRICTED) && [string equal -nocase $method config] && [lindex $argv 1] ne "notify-keyspace-events"} {
        lassign $argv action setting value
        # Tests read a setting in order to restore it. They get the word "default", by which that is recognized.
        if {[string equal -nocase $action get]} {
            if {[dict exists $::withheld $setting]} {return [list $setting [dict get $::withheld $setting]]}
            return [list $setting default]
        }
        if {[string equal -nocase $action set]} {
            dict set ::withheld $setting $value
            if {$value eq "default"} {dict unset ::withheld $setting}
            # A client that reads its replies later expects one.
            if {$::redis::deferred($id)} {return [plain_dispatch $id echo OK]}
            return OK
        }
    }
    plain_dispatch $id $method $argv
}

rename assert_encoding plain_assert_encoding
proc assert_encoding {encoding key} {
    if {[dict size $::withheld] == 0} {plain_assert_encoding $encoding $key}
}

if {$::env(RESTRICTED)} {
    proc memory_usage {key} {return 1}
}
