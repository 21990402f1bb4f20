"""Read the issues, reviews and checks of watched repositories, with one module for each kind of forge."""
