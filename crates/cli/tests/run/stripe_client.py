"""Creates a charge with Stripe's SDK, which gives up on each attempt after a second and retries."""

import sys

import stripe

stripe.api_base = sys.argv[1]
stripe.api_key = "sk_test_of_alice"
# The default of two retries ends too soon on a busy machine.
stripe.max_network_retries = 10
stripe.default_http_client = stripe.RequestsClient(timeout=1)
print(stripe.Charge.create(amount=100, currency="eur").id)
