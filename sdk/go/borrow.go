// Borrowing seats for offline use.

package trine

// #include "trine.h"
import "C"

import (
	"context"
	"time"
)

// Borrowed is a seat that this machine may use offline.
type Borrowed struct {
	Count       int
	Ends        time.Time
	Remaining   time.Duration
	FeatureMap  uint32
	FeatureText string
}

// Borrow borrows the request's product, with its count, version, features, user and project. It
// does not queue.
func (c *Client) Borrow(ctx context.Context, request Request, period time.Duration) error {
	ms, err := milliseconds("the period", period)
	if err != nil {
		return err
	}
	native, err := request.native(nil, c)
	if err != nil {
		return err
	}
	defer C.trine_request_free(native)
	return c.blocking(ctx, func() C.trine_status { return C.trine_client_borrow(c.client, native, ms) })
}

// ExtendBorrowed makes this machine's borrow last at least period from now.
func (c *Client) ExtendBorrowed(ctx context.Context, product string, period time.Duration) error {
	ms, err := milliseconds("the period", period)
	if err != nil {
		return err
	}
	return c.blocking(ctx, func() C.trine_status { return C.trine_client_extend_borrowed(c.client, text(product), ms) })
}

// ReturnBorrowed returns a borrowed seat early.
func (c *Client) ReturnBorrowed(ctx context.Context, product string) error {
	return c.blocking(ctx, func() C.trine_status { return C.trine_client_return_borrowed(c.client, text(product)) })
}

// CheckBorrowed verifies this machine's borrowed seat offline.
func CheckBorrowed(product string, vendorRoot []byte) (Borrowed, error) {
	var it *C.trine_borrowed
	err := inline(func() C.trine_status {
		return C.trine_borrowed_check(text(product), data(vendorRoot), size(vendorRoot), &it)
	})
	if err != nil {
		return Borrowed{}, err
	}
	defer C.trine_borrowed_free(it)
	return Borrowed{
		Count:       int(it.count),
		Ends:        date(it.ends),
		Remaining:   duration(it.remaining_ms),
		FeatureMap:  uint32(it.feature_map),
		FeatureText: C.GoString(it.feature_text),
	}, nil
}
