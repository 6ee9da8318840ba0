// Package trine is the client of the Trine floating-license server.
//
// Create one [Client], and acquire a [Seat] from it. The seat is renewed in the background until
// it is released. All types are safe for concurrent use. Strings must be UTF-8 without NUL.
// The guide is docs/integrate/go.md.
package trine

// #include "trine.h"
import "C"

import (
	"context"
	"math"
	"runtime"
	"time"
)

// Unlimited is the number of seats of a license without a limit.
const Unlimited = math.MaxInt

// Config has the settings of a client. Empty ones come from TRINE_HOST, TRINE_CA and so on.
type Config struct {
	// VendorRoots are the contents of vendor.root files. Unless it is nil, each grant and renewal
	// needs a proof under one of them.
	VendorRoots [][]byte
	// Timeout is how long calls retry without a definite answer: up to 24 h, 10 s by default.
	Timeout time.Duration

	Host, Proxy string
	// Paths of files.
	Credentials, CA, Cert, Key, TokenFile string
	// The claimed identity, and what its use is charged to.
	User, Machine, Project string
}

// Options has further settings of a client. Name its fields, because later versions add more.
type Options struct {
	// NoAutoSync keeps the client from syncing node-locked licenses.
	NoAutoSync bool
	// Discover lets a client with a vendor root find the server by DNS.
	Discover bool
	// NoDrives keeps the client from looking for licenses on removable drives.
	NoDrives bool

	_ struct{}
}

// A Client talks to one cluster.
type Client struct {
	client *C.trine_client
	// Garbage collection frees client, so that no call can use it afterward. This pointer makes a
	// copy of the struct keep the original alive.
	self *Client
	// The feature bits that requests need, by product in lower case.
	features map[string]uint32
	// How long a seat may be overdue, or zero.
	pauseLimit time.Duration
}

// NewClient reads the credentials and creates a client, which connects on first use.
func NewClient(config Config) (*Client, error) {
	return NewClientWithOptions(config, Options{})
}

// NewClientWithOptions is like [NewClient].
func NewClientWithOptions(config Config, more Options) (*Client, error) {
	if config.VendorRoots != nil && len(config.VendorRoots) == 0 {
		return nil, invalid("VendorRoots is empty; only nil turns verification off")
	}
	timeout, err := milliseconds("Timeout", config.Timeout)
	if err != nil {
		return nil, err
	}
	// A setter's failure is returned by trine_client_new.
	options := C.trine_options_new()
	defer C.trine_options_free(options)
	for name, value := range map[string]string{
		"host": config.Host, "proxy": config.Proxy, "credentials": config.Credentials,
		"ca": config.CA, "cert": config.Cert, "key": config.Key, "token_file": config.TokenFile,
		"user": config.User, "machine": config.Machine, "project": config.Project,
	} {
		if value != "" {
			C.trine_options_set(options, text(name), text(value))
		}
	}
	if more.Discover {
		C.trine_options_set(options, text("discover"), text("1"))
	}
	if more.NoDrives {
		C.trine_options_set(options, text("drives"), text("0"))
	}
	if more.NoAutoSync {
		C.trine_options_set(options, text("auto_sync"), text("0"))
	}
	if timeout != 0 {
		C.trine_options_set_timeout_ms(options, timeout)
	}
	for _, root := range config.VendorRoots {
		C.trine_options_add_vendor_root(options, data(root), size(root))
	}

	var native *C.trine_client
	if err := inline(func() C.trine_status { return C.trine_client_new(options, &native) }); err != nil {
		return nil, err
	}
	client := &Client{client: native}
	client.self = client
	// Freeing can wait for the network, and the runtime runs cleanups one at a time.
	runtime.AddCleanup(client, func(native *C.trine_client) { go C.trine_client_free(native) }, native)
	return client, nil
}

// Close ends all calls and releases all seats. It takes up to 5 s if the cluster is unreachable,
// may be called again, and always returns nil.
func (c *Client) Close() error {
	defer runtime.KeepAlive(c)
	defer forgetSeatsOf(c.self)
	return end(func() C.trine_status {
		C.trine_client_close(c.client)
		return C.TRINE_OK
	})
}

func (c *Client) blocking(ctx context.Context, call func() C.trine_status) error {
	defer runtime.KeepAlive(c)
	return blocking(ctx, call)
}

// Consume consumes pay-per-use units exactly once, and returns the number left. Repeating a call
// with the same id within 24 h consumes nothing more. The id may be empty.
func (c *Client) Consume(ctx context.Context, product string, units int64, id string) (uint64, error) {
	if units < 0 {
		return 0, invalid("units must not be negative")
	}
	var left C.uint64_t
	err := c.blocking(ctx, func() C.trine_status {
		if id == "" {
			return C.trine_client_consume(c.client, text(product), C.uint64_t(units), &left)
		}
		return C.trine_client_consume_with_id(c.client, text(product), C.uint64_t(units), text(id), &left)
	})
	return uint64(left), err
}

// ConsumeWithProof is like [Client.Consume], and also says whether the charge was verified under a
// pinned root. Feature levels below 6 give no proof. If one is required, it charges nothing.
func (c *Client) ConsumeWithProof(ctx context.Context, product string, units int64, id string, required bool) (uint64, bool, error) {
	if units < 0 {
		return 0, false, invalid("units must not be negative")
	}
	var left C.uint64_t
	var proved C.bool
	err := c.blocking(ctx, func() C.trine_status {
		return C.trine_client_consume_with_proof(c.client, text(product), C.uint64_t(units), optional(id), C.bool(required), &left, &proved)
	})
	return uint64(left), bool(proved), err
}
