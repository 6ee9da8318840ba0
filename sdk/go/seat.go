// Seats: their state, their loss and their release.

package trine

// #include "trine.h"
import "C"

import (
	"context"
	"errors"
	"math"
	"runtime"
	"sync"
	"time"
)

// A Seat is a lease that is renewed until it is released or its client is closed.
type Seat struct {
	seat *C.trine_seat
	self *Seat // As in Client.
}

// Seats has one seat for each requested product, in order.
type Seats []*Seat

// State is the state of a seat.
type State string

// A seat is usable while it is held or at risk.
const (
	// Held: continue.
	Held State = "held"
	// AtRisk: renewal is failing, or the seat is revoked or idle. Save your work.
	AtRisk State = "at-risk"
	// Overdue: stop. The seat is held again if it is renewed or acquired again.
	Overdue State = "overdue"
	// Lost: the seat has ended or was released.
	Lost State = "lost"
)

// SeatInfo is a snapshot of a seat.
type SeatInfo struct {
	// Product is in lower case, and DisplayName in the vendor's spelling.
	Product, DisplayName string
	License              string
	Count                int
	// Token is the fencing token, which also names the seat to operators.
	Token       uint64
	FeatureMap  uint32
	FeatureText string
	// Remaining is how long the seat stays usable without another renewal.
	Remaining time.Duration
	// Ends is when the license ends; zero for never.
	Ends                                  time.Time
	Trial, Overdraft, Emergency, Borrowed bool
	// InOutage is true while the seat is running on the vendor's outage tolerance.
	InOutage bool
	// Risk says why the seat is at risk, such as "SEAT_IDLE" or "SEAT_REVOKED".
	Risk string
	// Proof is the latest proof; nil unless the client has a vendor root.
	Proof []byte
}

// held maps each unreleased seat to its client, so that garbage collection releases no seat.
var held sync.Map

func newSeat(native *C.trine_seat, client *Client, onLost func(*Seat, error)) *Seat {
	seat := &Seat{seat: native}
	seat.self = seat
	runtime.AddCleanup(seat, func(native *C.trine_seat) { go C.trine_release(native) }, native)
	held.Store(seat, client)
	if onLost != nil {
		go seat.watch(onLost)
	}
	return seat
}

func forgetSeatsOf(client *Client) {
	for seat, owner := range held.Range {
		if owner == client {
			held.Delete(seat)
		}
	}
}

func (s *Seat) watch(onLost func(*Seat, error)) {
	ctx := context.Background()
	var err error
	for err == nil {
		err = s.WaitLost(ctx)
		if errors.Is(err, ErrSeatLost) && s.State() != Lost {
			onLost(s, err)
			err = s.WaitUsable(ctx)
		}
	}
	// A seat that cannot be watched counts as lost. Otherwise the final cause replaces a pause's.
	if errors.Is(err, ErrSeatLost) {
		err = s.Check()
	}
	var loss *Error
	if errors.As(err, &loss) && loss.Reason != "RELEASED" {
		onLost(s, loss)
	}
}

func (s *Seat) blocking(ctx context.Context, call func() C.trine_status) error {
	defer runtime.KeepAlive(s)
	return blocking(ctx, call)
}

// Check returns nil if the seat may be used now. It does not use the network.
func (s *Seat) Check() error {
	defer runtime.KeepAlive(s)
	return inline(func() C.trine_status { return C.trine_seat_check(s.seat) })
}

// WaitUsable is like Check, but waits while the seat is overdue.
func (s *Seat) WaitUsable(ctx context.Context) error {
	if ctx != nil && ctx.Err() == nil && s.Check() == nil {
		return nil
	}
	return s.blocking(ctx, func() C.trine_status { return C.trine_seat_wait_usable(s.seat, math.MaxUint64) })
}

// WaitLost waits until the seat is overdue, lost or released, or ctx is done. It returns the
// cause, which is never nil. An overdue seat is only paused; State tells it from a lost one.
func (s *Seat) WaitLost(ctx context.Context) error {
	return s.blocking(ctx, func() C.trine_status { return C.trine_seat_wait_lost(s.seat) })
}

// State returns the current state.
func (s *Seat) State() State {
	defer runtime.KeepAlive(s)
	switch C.trine_seat_state(s.seat) {
	case C.TRINE_STATE_HELD:
		return Held
	case C.TRINE_STATE_AT_RISK:
		return AtRisk
	case C.TRINE_STATE_OVERDUE:
		return Overdue
	}
	return Lost
}

// Info returns what was granted, as of now.
func (s *Seat) Info() SeatInfo {
	defer runtime.KeepAlive(s)
	var it *C.trine_seat_info
	if C.trine_seat_get_info(s.seat, &it) != C.TRINE_OK {
		return SeatInfo{}
	}
	defer C.trine_seat_info_free(it)
	info := SeatInfo{
		Product:     C.GoString(it.product),
		DisplayName: C.GoString(it.display_name),
		License:     C.GoString(it.license),
		Count:       int(it.count),
		Token:       uint64(it.token),
		FeatureMap:  uint32(it.feature_map),
		FeatureText: C.GoString(it.feature_text),
		Remaining:   duration(it.remaining_ms),
		Ends:        date(it.ends),
		Trial:       bool(it.trial),
		Overdraft:   bool(it.overdraft),
		Emergency:   bool(it.emergency),
		Borrowed:    bool(it.borrowed),
		InOutage:    bool(it.in_outage),
		Risk:        C.GoString(it.risk),
	}
	if it.proof != nil {
		info.Proof = copyBytes(it.proof, it.proof_size)
	}
	return info
}

// RiskCode returns the specific cause of the seat's risk, or else the Risk of its [SeatInfo].
func (s *Seat) RiskCode() string {
	defer runtime.KeepAlive(s)
	var it *C.trine_seat_info
	if C.trine_seat_get_info(s.seat, &it) != C.TRINE_OK {
		return ""
	}
	defer C.trine_seat_info_free(it)
	return C.GoString(it.risk_code)
}

// ReportActivity says that the user is working. Call it after acquiring and for every input event.
// From the first call on, the site's idle timeout applies, and the next call acquires the seat
// again.
func (s *Seat) ReportActivity() {
	defer runtime.KeepAlive(s)
	C.trine_seat_report_activity(s.seat)
}

// Call calls a remote function. An empty portal means TRINE_PORTAL, then that of the sign-in.
func (s *Seat) Call(ctx context.Context, portal, function string, input []byte) ([]byte, error) {
	var output *C.trine_bytes
	err := s.blocking(ctx, func() C.trine_status {
		return C.trine_seat_call(s.seat, optional(portal), text(function), data(input), size(input), &output)
	})
	return takeBytes(output, err)
}

// Release releases the seat, and may be called again. After a failure, the seat ends with its TTL.
func (s *Seat) Release() error {
	defer held.Delete(s.self)
	return end(func() C.trine_status { return C.trine_seat_release(s.seat) })
}

// Release releases all of the seats at the same time.
func (seats Seats) Release() error {
	results := make(chan error)
	for _, seat := range seats {
		go func() { results <- seat.Release() }()
	}
	var err error
	for range seats {
		err = errors.Join(err, <-results)
	}
	return err
}
