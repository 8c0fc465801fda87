/** Client for Ordain, a fault-tolerant sequencer for distributed transactions. See docs/develop/languages.md. */
package ordain;
