"""Bitcoin mining: headers, payouts, the sequence of range jobs, and both sides of Stratum v1."""
