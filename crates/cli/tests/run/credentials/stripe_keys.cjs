// Creates charges with Stripe's SDK under several API keys, and prints the ID or the status of each.

const Stripe = require('stripe');

const [port, refreshed, connected] = process.argv.slice(2);

async function main() {
  for (const [idempotencyKey, apiKey, stripeAccount] of [
    [refreshed, 'sk_test_old'],
    [refreshed, 'sk_test_new'],
    [refreshed, 'sk_test_newer'],
    ['order-42', 'sk_test_alice_node'],
    ['order-42', 'sk_test_bob_node'],
    [connected, 'sk_test_platform', 'acct_1'],
    [connected, 'sk_test_platform', 'acct_2'],
  ]) {
    const stripe = new Stripe(apiKey, { host: '127.0.0.1', port, protocol: 'http' });
    try {
      const charge = await stripe.charges.create({ amount: 100, currency: 'eur' }, { idempotencyKey, stripeAccount });
      console.log(charge.id);
    } catch (error) {
      console.log(String(error.statusCode ?? error));
    }
  }
}

main();
