// This machine's sign-in and node-locked licenses.

package trine

// #include "trine.h"
// void trineGoApproval(char *url, char *code, void *context);
import "C"

import (
	"context"
	"math"
	"time"
	"unsafe"
)

// Local manages the sign-in and node-locked licenses. Seats come from a [Client], as always.
// The zero value is ready to use.
type Local struct {
	// Portal is the URL of the vendor's portal. Activation saves it for later calls.
	Portal string
	// PortalCA is a PEM file that replaces the system's CAs.
	PortalCA string
	// Drive is the mount point of a removable drive to keep licenses on, instead of this machine.
	Drive string
}

// Pinned is a [Local] that sees and changes only the licenses of some vendors.
type Pinned struct {
	local Local
	roots [][]byte
}

// WithVendorRoots limits the calls to the vendors of these vendor.root files, given as contents.
func (l Local) WithVendorRoots(roots ...[]byte) Pinned {
	return Pinned{l, roots}
}

// A LocalLicense is a node-locked license, for display.
type LocalLicense struct {
	// Product is empty for a file that is damaged.
	Product, License, Vendor string
	// Seats is how many instances may run at once, or [Unlimited].
	Seats, SeatsUsed int
	// UnitsLeft is 0 without a counter.
	UnitsLeft uint64
	// ContactDue is when it stops serving without a Sync. Both are zero for never.
	Ends, ContactDue time.Time
	Trial, OnDrive   bool
	// Reason is why it does not serve, such as "CONTACT_OVERDUE". Problem is the same for people.
	Reason, Problem string
}

// A LocalStatus is a [LocalLicense] with further fields. Later versions add more.
type LocalStatus struct {
	LocalLicense
	Labels
	// Code is the specific cause of the problem, or else its reason.
	Code string

	_ struct{}
}

// native builds the library's handle. A setter's failure is returned by the call that uses it.
func (p Pinned) native() *C.trine_local {
	local := C.trine_local_new()
	for name, value := range map[string]string{"portal": p.local.Portal, "portal_ca": p.local.PortalCA, "drive": p.local.Drive} {
		if value != "" {
			C.trine_local_set(local, text(name), text(value))
		}
	}
	for _, root := range p.roots {
		C.trine_local_add_vendor_root(local, data(root), size(root))
	}
	return local
}

func (p Pinned) blocking(ctx context.Context, call func(*C.trine_local) C.trine_status) error {
	local := p.native()
	defer C.trine_local_free(local)
	return blocking(ctx, func() C.trine_status { return call(local) })
}

// SignIn signs this machine in at the Portal. It calls show, which tells the user where to approve
// that, and waits for the approval. Clients that are created afterward use the sign-in.
func (l Local) SignIn(ctx context.Context, show func(url, code string)) error {
	if show == nil {
		return invalid("show must not be nil")
	}
	local := l.WithVendorRoots().native()
	defer C.trine_local_free(local)
	report := func(approval [2]string) { show(approval[0], approval[1]) }
	return reporting(ctx, report, func(handle unsafe.Pointer) C.trine_status {
		return C.trine_local_sign_in(local, nil, C.trine_approval_callback(C.trineGoApproval), handle)
	})
}

// SignInWithTicket is like SignIn, but a ticket's code needs no approval.
func (l Local) SignInWithTicket(ctx context.Context, ticket string) error {
	return l.WithVendorRoots().blocking(ctx, func(local *C.trine_local) C.trine_status {
		return C.trine_local_sign_in(local, text(ticket), nil, nil)
	})
}

// Join joins a site's server with a code. For allUsers, that needs an administrator's rights.
func (l Local) Join(ctx context.Context, code string, allUsers bool) error {
	var all C.uint32_t
	if allUsers {
		all = 1
	}
	return l.WithVendorRoots().blocking(ctx, func(local *C.trine_local) C.trine_status { return C.trine_local_join(local, text(code), all) })
}

// SignOut ends this machine's sign-in at the Portal.
func (l Local) SignOut(ctx context.Context) error {
	return l.WithVendorRoots().blocking(ctx, func(local *C.trine_local) C.trine_status { return C.trine_local_sign_out(local) })
}

// Activate redeems a ticket at the Portal, and installs its licenses.
func (l Local) Activate(ctx context.Context, ticket string) error {
	return l.WithVendorRoots().Activate(ctx, ticket)
}

// Activate is like [Local.Activate].
func (p Pinned) Activate(ctx context.Context, ticket string) error {
	return p.blocking(ctx, func(local *C.trine_local) C.trine_status {
		return C.trine_local_activate(local, text(ticket))
	})
}

// ReplaceMachine activates, and uses a move to free the lost machine of this name, or the only one.
func (l Local) ReplaceMachine(ctx context.Context, ticket, lost string) error {
	return l.WithVendorRoots().ReplaceMachine(ctx, ticket, lost)
}

// ReplaceMachine is like [Local.ReplaceMachine].
func (p Pinned) ReplaceMachine(ctx context.Context, ticket, lost string) error {
	return p.blocking(ctx, func(local *C.trine_local) C.trine_status {
		return C.trine_local_replace_machine(local, text(ticket), optional(lost))
	})
}

// StartTrial installs or continues a product's public trial. The email address is optional.
func (l Local) StartTrial(ctx context.Context, product, email string) error {
	return l.WithVendorRoots().StartTrial(ctx, product, email)
}

// StartTrial is like [Local.StartTrial].
func (p Pinned) StartTrial(ctx context.Context, product, email string) error {
	return p.blocking(ctx, func(local *C.trine_local) C.trine_status {
		return C.trine_local_start_trial(local, text(product), optional(email))
	})
}

// Sync fetches renewals and revocations from the vendor of product, or from all if it is empty.
func (l Local) Sync(ctx context.Context, product string) error {
	return l.WithVendorRoots().Sync(ctx, product)
}

// Sync is like [Local.Sync].
func (p Pinned) Sync(ctx context.Context, product string) error {
	return p.blocking(ctx, func(local *C.trine_local) C.trine_status {
		return C.trine_local_sync(local, optional(product))
	})
}

// Deactivate ends a license that is not in use, and frees its activation for another machine.
func (l Local) Deactivate(ctx context.Context, product string) error {
	return l.WithVendorRoots().Deactivate(ctx, product)
}

// Deactivate is like [Local.Deactivate].
func (p Pinned) Deactivate(ctx context.Context, product string) error {
	return p.blocking(ctx, func(local *C.trine_local) C.trine_status {
		return C.trine_local_deactivate(local, text(product))
	})
}

// Request makes the request to send to the vendor from a machine without a network.
func (l Local) Request(vendorRoot []byte) ([]byte, error) {
	return l.WithVendorRoots().Request(vendorRoot)
}

// Request is like [Local.Request].
func (p Pinned) Request(vendorRoot []byte) ([]byte, error) {
	var request *C.trine_bytes
	err := p.blocking(context.Background(), func(local *C.trine_local) C.trine_status {
		return C.trine_local_request(local, data(vendorRoot), size(vendorRoot), &request)
	})
	return takeBytes(request, err)
}

// Install installs the vendor's answer to a request.
func (l Local) Install(answer []byte) error {
	return l.WithVendorRoots().Install(answer)
}

// Install is like [Local.Install].
func (p Pinned) Install(answer []byte) error {
	return p.blocking(context.Background(), func(local *C.trine_local) C.trine_status {
		return C.trine_local_install(local, data(answer), size(answer))
	})
}

// DeactivateOffline ends a license that is not in use, and returns the receipt for the vendor.
func (l Local) DeactivateOffline(product string) ([]byte, error) {
	return l.WithVendorRoots().DeactivateOffline(product)
}

// DeactivateOffline is like [Local.DeactivateOffline].
func (p Pinned) DeactivateOffline(product string) ([]byte, error) {
	var receipt *C.trine_bytes
	err := p.blocking(context.Background(), func(local *C.trine_local) C.trine_status {
		return C.trine_local_deactivate_offline(local, text(product), &receipt)
	})
	return takeBytes(receipt, err)
}

// Status lists the installed licenses, valid or not.
func (l Local) Status() ([]LocalLicense, error) {
	all, err := l.WithVendorRoots().Status()
	var licenses []LocalLicense
	for _, it := range all {
		licenses = append(licenses, it.LocalLicense)
	}
	return licenses, err
}

// Status is like [Local.Status].
func (p Pinned) Status() ([]LocalStatus, error) {
	var list *C.trine_local_licenses
	err := p.blocking(context.Background(), func(local *C.trine_local) C.trine_status {
		return C.trine_local_status(local, &list)
	})
	defer C.trine_local_licenses_free(list)
	get := func(index C.size_t) *C.trine_local_license { return C.trine_local_licenses_get(list, index) }
	return collect(get, func(it *C.trine_local_license) LocalStatus {
		return LocalStatus{Labels: labels(it.licensee, it.fields, it.valid_through), Code: C.GoString(it.code), LocalLicense: LocalLicense{
			Product:    C.GoString(it.product),
			License:    C.GoString(it.license),
			Vendor:     C.GoString(it.vendor),
			Seats:      limit(it.seats, math.MaxUint32),
			SeatsUsed:  int(it.seats_used),
			UnitsLeft:  uint64(it.units_left),
			Ends:       date(it.ends),
			ContactDue: date(it.contact_due),
			Trial:      bool(it.trial),
			OnDrive:    bool(it.on_drive),
			Reason:     C.GoString(it.reason),
			Problem:    C.GoString(it.problem),
		}}
	}), err
}
