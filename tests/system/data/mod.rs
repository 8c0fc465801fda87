//! Data in transactions, subscriptions, and registered participants.
