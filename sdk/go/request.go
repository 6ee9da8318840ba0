// Requests for seats.

package trine

// #include "trine.h"
// void trineGoQueued(uint32_t position, uint32_t length, void *context);
import "C"

import (
	"cmp"
	"context"
	"maps"
	"math"
	"runtime"
	"strings"
	"time"
	"unsafe"
)

// An Item is a further product in a request, or an alternative. See [Request] for its fields.
type Item struct {
	Product string
	Count   int
	Version string
}

// A Request asks for seats. Only Product is required.
type Request struct {
	Product string
	// Count is the number of seats, 1 by default.
	Count int
	// Version is this build's version, such as "2.1.4", checked against the license's limit.
	Version string
	// Alternatives are up to 7 products to take instead, in order.
	Alternatives []Item
	// Wait is how long to queue: under 24 h, 0 by default.
	Wait time.Duration
	// TTL is how long a seat stays taken after a crash: 1 s to 24 h, 30 s by default.
	TTL time.Duration
	// Reacquire lets a seat come back from a pause with other features.
	Reacquire bool
	// Holder is the label that operators see.
	Holder string
	// These replace the client's settings.
	User, Machine, Project string
	// ReleaseDate is this build's date, which the license's maintenance period must cover.
	ReleaseDate time.Time
	// OnQueue receives each new position, counted from 1, on the goroutine that is acquiring.
	OnQueue func(position, length int)
	// OnLost is called each time a seat becomes overdue or lost, but not for its release. The
	// seat's State tells which. Each seat has a goroutine for it.
	OnLost func(seat *Seat, err error)
}

// WithFeatures returns a view of the client whose requests for product need a license with these
// feature bits. It shares the client's connections and seats, and is closed with it.
func (c *Client) WithFeatures(product string, bits uint32) *Client {
	view := *c
	view.features = map[string]uint32{}
	maps.Copy(view.features, c.features)
	view.features[strings.ToLower(product)] = bits
	return &view
}

// WithPauseLimit is like [Client.WithFeatures], for seats that are lost once they have been overdue
// for this long. Zero, the default, means no limit.
func (c *Client) WithPauseLimit(limit time.Duration) *Client {
	view := *c
	view.pauseLimit = limit
	return &view
}

// Acquire acquires a seat. The context applies to this call only, and not to the seat.
func (c *Client) Acquire(ctx context.Context, request Request) (*Seat, error) {
	seats, err := c.AcquireAll(ctx, request)
	if err != nil {
		return nil, err
	}
	return seats[0], nil
}

// AcquireAll acquires the request's product and up to 63 more, all or none.
func (c *Client) AcquireAll(ctx context.Context, request Request, more ...Item) (Seats, error) {
	native, err := request.native(more, c)
	if err != nil {
		return nil, err
	}
	defer C.trine_request_free(native)
	defer runtime.KeepAlive(c)

	granted := make([]*C.trine_seat, 1+len(more))
	defer func() {
		for _, seat := range granted { // Left over only if OnQueue panics.
			if seat != nil {
				C.trine_release(seat)
			}
		}
	}()
	acquire := func() C.trine_status {
		return C.trine_client_acquire_all(c.client, native, &granted[0], C.size_t(len(granted)))
	}
	if request.OnQueue == nil {
		err = blocking(ctx, acquire)
	} else {
		report := func(place [2]int) { request.OnQueue(place[0], place[1]) }
		err = reporting(ctx, report, func(handle unsafe.Pointer) C.trine_status {
			C.trine_request_on_queue(native, C.trine_queue_callback(C.trineGoQueued), handle)
			return acquire()
		})
	}
	if err != nil {
		return nil, err
	}

	seats := make(Seats, len(granted))
	for i := range granted {
		seats[i], granted[i] = newSeat(granted[i], c.self, request.OnLost), nil
	}
	return seats, nil
}

// native builds the library's request. A setter's failure is returned by the call that uses it.
func (r *Request) native(more []Item, c *Client) (*C.trine_request, error) {
	wait, badWait := milliseconds("Wait", r.Wait)
	ttl, badTTL := milliseconds("TTL", r.TTL)
	limit, badLimit := milliseconds("the pause limit", c.pauseLimit)
	var badCount error
	count := func(count int) C.uint32_t {
		if count < 0 || int64(count) > math.MaxUint32 {
			badCount = invalid("the count %d is out of range", count)
		}
		return C.uint32_t(max(count, 1))
	}
	features := func(product string) C.uint32_t { return C.uint32_t(c.features[strings.ToLower(product)]) }

	request := C.trine_request_new(text(r.Product))
	C.trine_request_set_count(request, count(r.Count))
	C.trine_request_set_version(request, text(r.Version))
	C.trine_request_set_features(request, features(r.Product))
	C.trine_request_set_wait_ms(request, wait)
	C.trine_request_set_reacquire(request, C.bool(r.Reacquire))
	if c.pauseLimit != 0 {
		C.trine_request_set_pause_limit_ms(request, limit)
	}
	if ttl != 0 {
		C.trine_request_set_ttl_ms(request, ttl)
	}
	if r.Holder != "" {
		C.trine_request_set_holder(request, text(r.Holder))
	}
	if r.User != "" {
		C.trine_request_set_user(request, text(r.User))
	}
	if r.Machine != "" {
		C.trine_request_set_machine(request, text(r.Machine))
	}
	if r.Project != "" {
		C.trine_request_set_project(request, text(r.Project))
	}
	if !r.ReleaseDate.IsZero() {
		C.trine_request_set_release_date(request, C.int64_t(r.ReleaseDate.Unix()))
	}
	for _, item := range more {
		C.trine_request_add_product_with_features(
			request, text(item.Product), count(item.Count), text(item.Version), features(item.Product))
	}
	for _, item := range r.Alternatives {
		C.trine_request_add_alternative_with_features(
			request, text(item.Product), count(item.Count), text(item.Version), features(item.Product))
	}
	if err := cmp.Or(badWait, badTTL, badLimit, badCount); err != nil {
		C.trine_request_free(request)
		return nil, err
	}
	return request, nil
}
