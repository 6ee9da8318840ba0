// The Go program of the conformance suite.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"trine.example/trine"
)

var (
	client *trine.Client
	seats  trine.Seats
	roots  [][]byte
)

func main() {
	cancel := func() {}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		switch words := strings.Split(lines.Text(), "\t"); words[0] {
		case "cancel":
			cancel()
		case "ping":
			say("pong")
		default:
			ctx, stop := context.WithCancel(context.Background())
			cancel = stop
			go func() { reply(execute(ctx, words[0], append(words[1:], "", ""))) }()
		}
	}
}

// execute runs one command. Its words end with empty ones, for those that are optional.
func execute(ctx context.Context, command string, words []string) ([]any, error) {
	var local trine.Local
	switch command {
	case "client":
		return nil, newClient(named(words))
	case "close":
		return nil, client.Close()
	case "acquire":
		return acquire(ctx, strings.Split(words[0], ","), named(words[1:]))
	case "info":
		it := seats[0].Info()
		borrowed := map[bool]int{true: 1}[it.Borrowed]
		return []any{it.Product, it.Count, it.Token, it.FeatureMap, it.FeatureText, borrowed}, nil
	case "labels":
		it := seats[0].Labels()
		return []any{it.Licensee, it.Fields[words[0]], it.ValidThrough}, nil
	case "risk":
		return []any{seats[0].Info().Risk, seats[0].RiskCode()}, nil
	case "check":
		return nil, seats[0].Check()
	case "wait-usable":
		return nil, seats[0].WaitUsable(ctx)
	case "activity":
		seats[0].ReportActivity()
		return nil, nil
	case "release":
		return nil, seats.Release()
	case "forget":
		client, seats = nil, nil
		for range 3 {
			collected := make(chan struct{})
			runtime.AddCleanup(new([64]byte), func(done chan struct{}) { close(done) }, collected)
			runtime.GC()
			<-collected
		}
		return nil, nil
	case "verify":
		proof, err := trine.VerifyProof(seats[0].Info().Proof, read(words[0]), words[1], "")
		return []any{proof.Token}, err
	case "open":
		file, err := seats[0].Open(ctx, words[0])
		if err != nil {
			return nil, err
		}
		plain, err := io.ReadAll(file)
		return save(words[1], plain, errors.Join(err, file.Close()))
	case "call":
		output, err := seats[0].Call(ctx, words[2], words[0], []byte(words[1]))
		return []any{string(output)}, err
	case "consume":
		left, err := client.Consume(ctx, words[0], int64(number(words[1])), words[2])
		return []any{left}, err
	case "products":
		all, err := client.Products(ctx)
		return each(all, func(it trine.Product) any { return fmt.Sprint(it.Name, "=", it.Total) }), err
	case "holders":
		all, err := client.Holders(ctx, words[0])
		return each(all, func(it trine.Holder) any { return it.User }), err
	case "borrow":
		needing := client.WithFeatures(words[0], uint32(number(words[2])))
		return nil, needing.Borrow(ctx, trine.Request{Product: words[0]}, duration(words[1]))
	case "extend":
		return nil, client.ExtendBorrowed(ctx, words[0], duration(words[1]))
	case "return":
		return nil, client.ReturnBorrowed(ctx, words[0])
	case "borrowed":
		borrowed, err := trine.CheckBorrowed(words[1], read(words[0]))
		return []any{borrowed.Count}, err
	case "activate":
		local.Portal = words[0]
		return nil, local.WithVendorRoots(roots...).Activate(ctx, words[1])
	case "trial":
		local.Portal = words[0]
		return nil, local.StartTrial(ctx, words[1], words[2])
	case "replace":
		local.Portal = words[0]
		return nil, local.ReplaceMachine(ctx, words[1], "")
	case "sync":
		return nil, local.WithVendorRoots(roots...).Sync(ctx, "")
	case "deactivate":
		return nil, local.WithVendorRoots(roots...).Deactivate(ctx, words[0])
	case "request":
		request, err := local.WithVendorRoots(roots...).Request(read(words[0]))
		return save(words[1], request, err)
	case "install":
		return nil, local.WithVendorRoots(roots...).Install(read(words[0]))
	case "receipt":
		receipt, err := local.WithVendorRoots(roots...).DeactivateOffline(words[0])
		return save(words[1], receipt, err)
	case "licenses":
		if roots == nil {
			all, err := local.Status()
			return each(all, func(it trine.LocalLicense) any { return it.Product }), err
		}
		all, err := local.WithVendorRoots(roots...).Status()
		return each(all, func(it trine.LocalStatus) any { return it.Product }), err
	case "problems":
		all, err := local.WithVendorRoots(roots...).Status()
		return each(all, func(it trine.LocalStatus) any { return it.Reason + "/" + it.Code }), err
	case "pin":
		roots = append(roots, read(words[0]))
		return nil, nil
	case "log":
		trine.SetLogger(slog.New(handler{slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})}))
		return nil, nil
	case "sign-in":
		if local.Portal = words[0]; words[1] != "" {
			return nil, local.SignInWithTicket(ctx, words[1])
		}
		return nil, local.SignIn(ctx, func(url, code string) { say("approve", url, code) })
	case "join":
		return nil, trine.Local{}.Join(ctx, words[0], len(words) > 1)
	case "sign-out":
		return nil, trine.Local{Portal: words[0]}.SignOut(ctx)
	case "bench":
		return bench(ctx, words[0], number(words[1]))
	}
	panic("unknown command " + command)
}

type handler struct{ slog.Handler }

func (handler) Handle(_ context.Context, record slog.Record) error {
	say("log", record.Level, record.Message)
	return nil
}

func newClient(options map[string]string) error {
	config := trine.Config{Timeout: duration(options["timeout"]), User: options["user"]}
	if root := options["root"]; root != "" {
		config.VendorRoots = [][]byte{read(root)}
	}
	created, err := trine.NewClientWithOptions(config, trine.Options{NoAutoSync: options["auto_sync"] == "0", Discover: options["discover"] == "1"})
	if err == nil {
		client = created
	}
	return err
}

func acquire(ctx context.Context, products []string, options map[string]string) ([]any, error) {
	request := trine.Request{
		Product:   products[0],
		Count:     number(options["count"]),
		Version:   options["version"],
		Wait:      duration(options["wait"]),
		TTL:       duration(options["ttl"]),
		Reacquire: options["reacquire"] == "1",
		OnQueue:   func(position, length int) { say("queued", position, length) },
		OnLost: func(seat *trine.Seat, err error) {
			if len(products) == 1 || strings.EqualFold(seat.Info().Product, products[0]) {
				say("lost", cause(err))
			}
		},
	}
	needing := client.WithFeatures(products[0], uint32(number(options["features"])))
	needing = needing.WithPauseLimit(duration(options["pause"]))
	others := uint32(number(options["others"]))
	if product := options["or"]; product != "" {
		request.Alternatives = []trine.Item{{Product: product}}
		needing = needing.WithFeatures(product, others)
	}
	var more []trine.Item
	for _, product := range products[1:] {
		more = append(more, trine.Item{Product: product})
		needing = needing.WithFeatures(product, others)
	}
	granted, err := needing.AcquireAll(ctx, request, more...)
	if err == nil {
		seats = granted
	}
	return each(granted, func(it *trine.Seat) any { return it.Info().Product }), err
}

func bench(ctx context.Context, product string, rounds int) (times []any, err error) {
	for len(times) < rounds && err == nil {
		var seat *trine.Seat
		began := time.Now()
		if seat, err = client.Acquire(ctx, trine.Request{Product: product}); err == nil {
			times = append(times, time.Since(began).Microseconds())
			err = seat.Release()
		}
	}
	return times, err
}

func reply(fields []any, err error) {
	if err != nil {
		say("error", cause(err), err)
	} else {
		say("ok", fields...)
	}
}

// cause returns the reason and the code.
func cause(err error) string {
	var failure *trine.Error
	if !errors.As(err, &failure) {
		panic(err)
	}
	isCanceled := errors.Is(err, context.Canceled) || errors.Is(err, trine.ErrClosed)
	isInvalid := errors.Is(err, trine.ErrInvalid)
	if isCanceled != (failure.Reason == "CANCELED") || isInvalid != (failure.Reason == "INVALID") {
		panic("the wrong category for " + failure.Reason)
	}
	return failure.Reason + "\t" + failure.Code
}

func say(line string, fields ...any) {
	for _, field := range fields {
		line += fmt.Sprint("\t", field)
	}
	fmt.Println(strings.ReplaceAll(line, "\n", " "))
}

func each[T any](all []T, field func(T) any) (fields []any) {
	for _, it := range all {
		fields = append(fields, field(it))
	}
	return fields
}

func named(words []string) map[string]string {
	options := map[string]string{}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		options[name] = value
	}
	return options
}

// number is 0 for an option that is missing.
func number(text string) int {
	value, _ := strconv.Atoi(text)
	return value
}

func duration(text string) time.Duration { return time.Duration(number(text)) * time.Millisecond }

func read(path string) []byte {
	contents, err := os.ReadFile(path)
	if err != nil {
		panic(err)
	}
	return contents
}

func save(path string, contents []byte, err error) ([]any, error) {
	if err != nil {
		return nil, err
	}
	return nil, os.WriteFile(path, contents, 0o600)
}
