"""The parts that all objects are built from: names, lifetimes, and the kernel's primitives."""
