// What a license tells its user.

package trine

// #include "trine.h"
import "C"

import (
	"runtime"
	"strings"
)

// Labels are the customer's name, the vendor's custom fields and the last valid day.
type Labels struct {
	// Licensee may be empty.
	Licensee string
	Fields   map[string]string
	// ValidThrough is a day in UTC, such as "2027-12-31"; empty for never.
	ValidThrough string

	_ struct{}
}

func labels(licensee, lines, validThrough *C.char) Labels {
	fields := map[string]string{}
	for _, line := range strings.Split(C.GoString(lines), "\n") {
		if name, value, ok := strings.Cut(line, "="); ok {
			fields[name] = value
		}
	}
	return Labels{Licensee: C.GoString(licensee), Fields: fields, ValidThrough: C.GoString(validThrough)}
}

// Labels returns those of the seat's license, as of now.
func (s *Seat) Labels() Labels {
	defer runtime.KeepAlive(s)
	var it *C.trine_seat_info
	if C.trine_seat_get_info(s.seat, &it) != C.TRINE_OK {
		return Labels{}
	}
	defer C.trine_seat_info_free(it)
	return labels(it.licensee, it.fields, it.valid_through)
}
