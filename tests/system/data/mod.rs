//! Data in transactions, subscriptions, and registered participants.

mod load;
