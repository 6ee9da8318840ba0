// Verifying saved proofs.

package trine

// #include "trine.h"
import "C"

// Proof is what a verified proof states.
type Proof struct {
	Vendor, License string
	// LicenseSeats is the number of seats of the whole license, or [Unlimited].
	LicenseSeats int
	// Subject is the identity that was granted the seat.
	Subject     string
	Token       uint64
	FeatureMap  uint32
	FeatureText string
}

// VerifyProof verifies offline that a seat of product was once granted. It does not show that the
// seat is still held. The version may be empty.
func VerifyProof(proof, vendorRoot []byte, product, version string) (Proof, error) {
	var it *C.trine_proof
	err := inline(func() C.trine_status {
		return C.trine_proof_verify(data(proof), size(proof), data(vendorRoot), size(vendorRoot),
			text(product), optional(version), &it)
	})
	if err != nil {
		return Proof{}, err
	}
	defer C.trine_proof_free(it)
	return Proof{
		Vendor:       C.GoString(it.vendor),
		License:      C.GoString(it.license),
		LicenseSeats: limit(it.license_seats, 0),
		Subject:      C.GoString(it.subject),
		Token:        uint64(it.token),
		FeatureMap:   uint32(it.feature_map),
		FeatureText:  C.GoString(it.feature_text),
	}, nil
}
