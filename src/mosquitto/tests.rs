mod database;
mod translation;
