package intent

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand"
	"net/http"
	"slices"
	"strconv"
	"time"
)

var (
	again    = []string{"in-flight", "store-unavailable", "store-full", "over-share", "execution-unavailable", "body-timeout"}
	rejected = []string{
		"missing-key", "invalid-key", "invalid-scope", "invalid-request", "grpc-not-protected",
		"upgrade-not-protected", "payload-too-large", "mismatch", "misconfigured",
	}

	// ErrUnsettled: it may have taken effect. Keep the key, find out, and only then decide.
	ErrUnsettled = errors.New("the outcome is unknown")
	// ErrRejected: nothing has run, and sending it again changes nothing.
	ErrRejected = errors.New("the request was rejected")
)

type Answer struct {
	Status  int
	Header  http.Header
	Content []byte
}

func post(ctx context.Context, client *http.Client, url string, body []byte, header http.Header) (*Answer, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = header
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	content, err := io.ReadAll(response.Body)
	if err != nil {
		return nil, err
	}
	return &Answer{response.StatusCode, response.Header, content}, nil
}

// Send returns the service's answer. The client's Timeout is that of one try; ctx ends the patience.
func Send(ctx context.Context, client *http.Client, url, key string, body []byte, header http.Header, resent bool) (*Answer, error) {
	tries := *client
	tries.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	header = header.Clone()
	header.Set("Idempotency-Key", key)
	attempt := 0
	if resent {
		attempt = 1
	}
	for ; ; attempt++ {
		why, least := "no answer", time.Duration(0)
		// After an error the outcome is unknown; the next attempt finds out.
		if answer, err := post(ctx, &tries, url, body, header.Clone()); err == nil {
			status, refusal := answer.Status, answer.Header.Get("X-Idempotency-Refusal")
			why = fmt.Sprintf("status %d", status)
			if refusal != "" {
				why = refusal
			}
			switch {
			case answer.Header.Get("Idempotent-Outcome") == "unknown":
				// The answer says nothing; the next attempt finds out.
			case slices.Contains(rejected, refusal) && attempt == 0:
				return nil, fmt.Errorf("%w: %s", ErrRejected, why)
			case refusal != "" && !slices.Contains(again, refusal):
				return nil, fmt.Errorf("%w: %s", ErrUnsettled, why)
			case refusal == "" && slices.Contains([]int{401, 403, 407}, status) && attempt > 0:
				// Says nothing about earlier attempts.
				return nil, fmt.Errorf("%w: %s", ErrUnsettled, why)
			case refusal == "" && status < 500 && !slices.Contains([]int{408, 425, 429}, status):
				return answer, nil
			}
			if seconds, err := strconv.ParseUint(answer.Header.Get("Retry-After"), 10, 16); err == nil {
				least = time.Duration(seconds) * time.Second
			}
		}
		bound := min(20*time.Second, 500*time.Millisecond<<min(attempt, 10))
		pause := least + time.Duration(rand.Int63n(int64(bound)))
		if deadline, ok := ctx.Deadline(); ok && time.Now().Add(pause).After(deadline) {
			return nil, fmt.Errorf("%w: %s", ErrUnsettled, why)
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %s", ErrUnsettled, why)
		case <-time.After(pause):
		}
	}
}
