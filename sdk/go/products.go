// Lists of products and their holders.

package trine

// #include "trine.h"
import "C"

import (
	"context"
	"math"
	"time"
)

// A Product is the sum of one product's licenses.
type Product struct {
	// Name is in lower case, and DisplayName in the vendor's spelling.
	Name, DisplayName string
	// State is "serving", or why the product is not served, such as "expired".
	State string
	// Version is the highest licensed version; empty for any.
	Version string
	// Total and Free may be [Unlimited]. Free includes reserved seats.
	Total, Used, Free int
	// Queue is the number of waiting requests.
	Queue int
	// UnitsLeft is 0 without a counter.
	UnitsLeft uint64
	// BorrowMax is the longest borrow; 0 if seats cannot be borrowed.
	BorrowMax time.Duration
	// Ends is zero for never.
	Ends             time.Time
	Trial, Emergency bool
}

// A Holder is a lease of a product.
type Holder struct {
	// Names that are unknown are empty. Holder is the holder's own label.
	User, Machine, Holder string
	Count                 int
	// Held is the time since the grant. Idle is 0 unless the seat is idle.
	Held, Idle time.Duration
	Borrowed   bool
	// Lingering seats are released, but still kept for their user and machine.
	Lingering bool
}

// Products lists the licensed products by name.
func (c *Client) Products(ctx context.Context) ([]Product, error) {
	var list *C.trine_products
	err := c.blocking(ctx, func() C.trine_status { return C.trine_client_products(c.client, &list) })
	defer C.trine_products_free(list)
	get := func(index C.size_t) *C.trine_product { return C.trine_products_get(list, index) }
	return collect(get, func(it *C.trine_product) Product {
		return Product{
			Name:        C.GoString(it.name),
			DisplayName: C.GoString(it.display_name),
			State:       C.GoString(it.state),
			Version:     C.GoString(it.version),
			Total:       limit(it.seats_total, math.MaxUint64),
			Used:        int(it.seats_used),
			Free:        limit(it.seats_free, math.MaxUint64),
			Queue:       int(it.queue),
			UnitsLeft:   uint64(it.units_left),
			BorrowMax:   duration(it.borrow_max_ms),
			Ends:        date(it.ends),
			Trial:       bool(it.trial),
			Emergency:   bool(it.emergency),
		}
	}), err
}

// Holders lists up to 1,000 leases of a product, oldest first, if the site policy allows it.
func (c *Client) Holders(ctx context.Context, product string) ([]Holder, error) {
	var list *C.trine_holders
	err := c.blocking(ctx, func() C.trine_status { return C.trine_client_holders(c.client, text(product), &list) })
	defer C.trine_holders_free(list)
	get := func(index C.size_t) *C.trine_holder { return C.trine_holders_get(list, index) }
	return collect(get, func(it *C.trine_holder) Holder {
		return Holder{
			User:      C.GoString(it.user),
			Machine:   C.GoString(it.machine),
			Holder:    C.GoString(it.holder),
			Count:     int(it.count),
			Held:      duration(it.held_ms),
			Idle:      duration(it.idle_ms),
			Borrowed:  bool(it.borrowed),
			Lingering: bool(it.lingering),
		}
	}), err
}
