# Programs a page, unless that would erase other data: OpenOCD erases whole sectors.

proc trine_program {image start length} {
    init
    reset init
    set end [expr {$start + $length}]
    set first $end
    set last $start
    for {set bank 0} {$bank < [llength [flash list]]} {incr bank} {
        # A bank that this chip lacks cannot be probed.
        if {[catch {flash info $bank sectors} info]} continue
        if {![regexp {: (\S+) at (0x[0-9a-f]+)} $info -> driver base]} continue
        foreach {-> offset bytes} [regexp -all -inline {: (0x[0-9a-f]+) \((0x[0-9a-f]+) } $info] {
            set from [expr {$base + $offset}]
            set to [expr {$from + $bytes}]
            if {$to <= $start || $from >= $end} continue
            if {$from < $first} {set first $from}
            if {$to > $last} {set last $to}
            set erased [expr {[regexp {^(stm32lx|psoc|xmc4)} $driver] ? "\x00" : "\xff"}]
        }
    }
    if {$first > $start || $last < $end} {
        error "the page is not within the chip's flash; check --address and --page-size"
    }
    if {![trine_is_erased $image.rest $first $start $erased]
        || ![trine_is_erased $image.rest $end $last $erased]} {
        set range [format "0x%08x to 0x%08x" $first [expr {$last - 1}]]
        error "flashing would erase other data in $range; reserve that range for the license, or choose another --address"
    }
    program $image
}

proc trine_is_erased {scratch from to erased} {
    for {} {$from < $to} {incr from $bytes} {
        set bytes [expr {$to - $from < 4096 ? $to - $from : 4096}]
        dump_image $scratch $from $bytes
        set dump [open $scratch rb]
        set data [$dump read]
        $dump close
        if {$data ne [string repeat $erased $bytes]} {return 0}
    }
    return 1
}
